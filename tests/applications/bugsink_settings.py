"""Bugsink's settings for the trial. Its files are in the current directory, and TRIAL_URL names its database."""
import contextlib
import os
import random
import uuid
from pathlib import Path
from urllib.parse import unquote, urlsplit

from bugsink.settings.default import *

url = urlsplit(os.environ["TRIAL_URL"])
here = Path.cwd()

SECRET_KEY = "only for this trial"
ALLOWED_HOSTS = ["testserver"]
EMAIL_BACKEND = "django.core.mail.backends.locmem.EmailBackend"
PASSWORD_HASHERS = ["django.contrib.auth.hashers.MD5PasswordHasher"]
BUGSINK = {"PHONEHOME": False, "BASE_URL": "http://testserver", "INGEST_STORE_BASE_DIR": str(here / "ingested")}
LOGGING = {"version": 1, "disable_existing_loggers": False}
DATABASES["snappea"]["NAME"] = str(here / "tasks")
DATABASES["snappea"]["OPTIONS"] = {"timeout": 60, "query_timeout": 60}
DATABASES["default"] = {
    "ENGINE": "django.db.backends.postgresql",
    "HOST": url.hostname,
    "PORT": url.port,
    "USER": unquote(url.username),
    "PASSWORD": unquote(url.password or ""),
    "NAME": url.path[1:],
    "OPTIONS": {"sslmode": "disable", "gssencmode": "disable"},
    "TEST": {"NAME": url.path[1:]},
}

# Bugsink chooses at random which events it keeps. With a seed and one worker, two installations choose the same ones.
random.seed(0)
SNAPPEA = {"TASK_ALWAYS_EAGER": True} if I_AM_RUNNING == "TEST" else {
    "NUM_WORKERS": 1,
    "PID_FILE": None,
    "WAKEUP_CALLS_DIR": str(here / "wakeups"),
    "HOOK_ADD_TASK_KWARGS": "bugsink_settings.note_task",
    "HOOK_RUN_TASK_CONTEXT": "bugsink_settings.finish_task",
}


def note_task():
    """Each unfinished task has a file, so that a round can wait for the worker."""
    note = here / f"{uuid.uuid4()}.pending"
    note.touch()
    return {"note": str(note)}


@contextlib.contextmanager
def finish_task(args, kwargs):
    note = kwargs.pop("note")
    try:
        yield
    finally:
        os.remove(note)
