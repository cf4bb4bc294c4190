"""Usage: uploads.py DIRECTORY PORT. A Django site that keeps its database, its uploads and its secret key there."""

import secrets
import sys
from pathlib import Path

import django
from django.conf import settings
from django.core.management import call_command
from django.db import connection, models
from django.http import FileResponse, HttpRequest, HttpResponse
from django.shortcuts import get_object_or_404, redirect
from django.urls import path

ROOT = Path(sys.argv[1])
KEY = ROOT / "secret_key"
if not KEY.exists():
    KEY.write_text(secrets.token_hex())
settings.configure(
    SECRET_KEY=KEY.read_text(),
    ALLOWED_HOSTS=["127.0.0.1"],
    ROOT_URLCONF=__name__,
    MEDIA_ROOT=ROOT / "media",
    DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": ROOT / "app.db"}},
    INSTALLED_APPS=["django.contrib.sessions"],
    MIDDLEWARE=["django.contrib.sessions.middleware.SessionMiddleware"],
)
django.setup()


class Upload(models.Model):
    name = models.TextField(primary_key=True)
    file = models.FileField()

    class Meta:
        app_label = "site"


def session(request: HttpRequest) -> HttpResponse:
    if request.method == "POST":
        request.session["user"] = request.POST["user"]
        return redirect("/")
    return HttpResponse(request.session.get("user", ""))


def upload(request: HttpRequest, name: str) -> HttpResponse:
    if request.method == "POST":
        Upload.objects.create(name=name, file=request.FILES["attachment"])
        return redirect("/")
    return FileResponse(get_object_or_404(Upload, name=name).file.open())


urlpatterns = [path("", session), path("<name>", upload)]

call_command("migrate")
if Upload._meta.db_table not in connection.introspection.table_names():
    with connection.schema_editor() as editor:
        editor.create_model(Upload)
call_command("runserver", f"127.0.0.1:{sys.argv[2]}", use_reloader=False)
