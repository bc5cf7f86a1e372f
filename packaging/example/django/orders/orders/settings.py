import os

SECRET_KEY = os.environ["SECRET_KEY"]
ALLOWED_HOSTS = ["app.example"]
INSTALLED_APPS = ["orders"]
MIDDLEWARE = ["django.middleware.common.CommonMiddleware"]
ROOT_URLCONF = "orders.urls"
DEFAULT_AUTO_FIELD = "django.db.models.BigAutoField"
TIME_ZONE = "UTC"
# The driver reads PGHOST, PGUSER and PGPASSWORD from the environment.
DATABASES = {"default": {"ENGINE": "django.db.backends.postgresql", "NAME": "orders", "CONN_MAX_AGE": 600}}
