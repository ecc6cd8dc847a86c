FROM python:3.11
ENV PYTHONUNBUFFERED=1 DJANGO_SETTINGS_MODULE=shop.settings
WORKDIR /app

COPY requirements.txt .
# A new volume gets the owner of the directory on which it is first mounted.
RUN pip install --no-cache-dir -r requirements.txt && mkdir media static && chown 1000:1000 media static

COPY manage.py .
COPY shop shop
USER 1000:1000
ENV HOME=/tmp
EXPOSE 8000
CMD ["gunicorn", "--bind=0.0.0.0:8000", "--threads=4", "shop.wsgi"]
