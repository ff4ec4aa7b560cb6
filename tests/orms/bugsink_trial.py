"""Uses an installed Bugsink through its own pages and API, in this process: python3 bugsink_trial.py URL ROUND.

Each round migrates, adds projects, sends events to all, and prints one line of JSON for each result.
"""
import json
import os
import random
import sys
import tempfile
import types
import uuid
from urllib.parse import unquote, urlsplit

import django
from bugsink.settings import default

url, number = urlsplit(sys.argv[1]), int(sys.argv[2])
scratch = tempfile.TemporaryDirectory()
settings = sys.modules["trial_settings"] = types.ModuleType("trial_settings")
vars(settings).update(
    {name: value for name, value in vars(default).items() if name.isupper()},
    SECRET_KEY="only for this trial",
    ALLOWED_HOSTS=["testserver"],
    EMAIL_BACKEND="django.core.mail.backends.locmem.EmailBackend",
    SNAPPEA={"TASK_ALWAYS_EAGER": True},
    BUGSINK={"PHONEHOME": False, "BASE_URL": "http://testserver", "INGEST_STORE_BASE_DIR": scratch.name},
    LOGGING={"version": 1, "disable_existing_loggers": False},
)
settings.DATABASES["snappea"]["NAME"] = os.path.join(scratch.name, "tasks")
settings.DATABASES["default"] = {
    "ENGINE": "django.db.backends.postgresql",
    "HOST": url.hostname,
    "PORT": url.port,
    "USER": unquote(url.username),
    "PASSWORD": unquote(url.password or ""),
    "NAME": url.path[1:],
}
os.environ["DJANGO_SETTINGS_MODULE"] = "trial_settings"
django.setup()

from django.apps import apps
from django.contrib.auth import get_user_model
from django.core.management import call_command
from django.db import IntegrityError, connection
from django.test import Client
from events.models import Event
from issues.models import Issue
from projects.models import Project, ProjectMembership
from teams.models import Team


def tell(name, result):
    print(json.dumps({"name": name, "result": result}), flush=True)


def send(project, kind):
    event = {
        "event_id": uuid.uuid4().hex,
        "timestamp": "2026-01-01T00:00:00Z",
        "platform": "python",
        "release": f"1.{number}.0",
        "tags": {"color": random.choice(["red", "green"])},
        "exception": {"values": [{"type": f"Fault{kind}", "value": "it broke"}]},
    }
    path = f"/api/{project.id}/store/?sentry_key={project.sentry_key.hex}"
    return client.post(path, event, content_type="application/json").status_code


call_command("migrate", verbosity=0)
with connection.cursor() as cursor:
    cursor.execute("select count(*) from django_migrations")
    tell("migrations", cursor.fetchone()[0])

# Bugsink chooses at random which events it keeps.
random.seed(number)
user = get_user_model().objects.create_superuser(f"admin{number}@example.com")
team = Team.objects.create(name=f"Team {number}")
for at in range(4):
    made = Project.objects.create(name=f"Project {number}.{at}", team=team, retention_max_event_count=10)
    ProjectMembership.objects.create(project=made, user=user, accepted=True)
client = Client()
client.force_login(user)

projects = list(Project.objects.filter(is_deleted=False).order_by("name"))
for project in projects:
    tell(f"events for {project.name}", [send(project, at % 3) for at in range(6)])
for project in projects:
    issues = list(Issue.objects.filter(project=project).order_by("digest_order"))
    tell(f"issues of {project.name}", [(each.calculated_type, each.digested_event_count, each.is_resolved) for each in issues])
    page = f"/issues/issue/{issues[0].id}"
    paths = [f"/issues/{project.id}/", f"/issues/{project.id}/all/?q=color:red", f"{page}/event/last/", f"{page}/tags/"]
    tell(f"pages of {project.name}", [client.get(path).status_code for path in paths + [f"{page}/events/", f"{page}/history/"]])
    resolved = client.post(f"/issues/{project.id}/", {"issue_ids[]": [issues[1].id], "action": "resolved_next"})
    tell(f"an issue of {project.name} is resolved", resolved.status_code)
tell("the list of projects", client.get("/projects/", follow=True).status_code)

first = Issue.objects.filter(project=projects[0]).earliest("digest_order")
refusals = []
for project in projects:
    try:
        Issue.objects.create(id=first.id, project=project, digest_order=999, first_seen=first.first_seen,
                             last_seen=first.last_seen, digested_event_count=0)
    except IntegrityError as error:
        refusals.append(error.__cause__.diag.constraint_name)
tell("an id is unique over all projects", refusals)

Issue.objects.filter(project=projects[-2]).latest("digest_order").delete_deferred()
projects[-1].delete_deferred()
tell("events of each project", [Event.objects.filter(project_id=project.id).count() for project in projects[:-1]])
owners = ("events", "issues", "projects", "releases", "tags", "teams")
tell("rows", {each._meta.label: each.objects.count() for each in apps.get_models() if each._meta.app_label in owners})
