from django.tasks import task


@task
def hidden():
    return "ran"
