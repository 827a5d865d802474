import sys

from django.core.management import execute_from_command_line

if __name__ == "__main__":
    # Stands for set-up that only this block does, as with django-configurations.
    sys.is_set_up_by_manage_py = True
    execute_from_command_line()
