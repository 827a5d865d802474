from datetime import timedelta

from django import forms
from django.contrib.auth.models import User
from django.db import transaction
from django.http import HttpRequest, JsonResponse
from django.utils import timezone
from django.views.decorators.http import require_POST

from .tasks import remind_if_inactive, send_welcome


class SignupForm(forms.ModelForm):
    email = forms.EmailField()

    class Meta:
        model = User
        fields = ("username", "email")


@require_POST
@transaction.atomic
def signup(request: HttpRequest) -> JsonResponse:
    form = SignupForm(request.POST)
    if not form.is_valid():
        return JsonResponse(form.errors, status=400)
    user = form.save()
    # Both tasks are sent when the transaction commits, so the worker finds the user.
    welcome = send_welcome.enqueue(user.pk)
    remind_if_inactive.using(run_after=timezone.now() + timedelta(days=3)).enqueue(user.pk)
    return JsonResponse({"user": user.pk, "welcome": welcome.id}, status=201)
