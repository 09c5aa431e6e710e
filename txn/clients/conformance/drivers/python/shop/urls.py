from django.http import HttpResponse
from django.urls import path


def view(request):
    request.run_statements()
    return HttpResponse()


urlpatterns = [path("", view)]
