"""Only Django's checks import this module."""

urlpatterns = []
