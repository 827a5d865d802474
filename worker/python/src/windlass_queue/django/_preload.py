"""Sets up Django in the fork server of `multiprocessing`, which starts a task's processes from Python 3.14.

They could otherwise not import a module with models, and a pool would replace them for ever.
"""

import os

import django

if "DJANGO_SETTINGS_MODULE" in os.environ:
    django.setup()
