from django.db import migrations, models


class Migration(migrations.Migration):
    initial = True

    operations = [
        migrations.CreateModel(
            name="Order",
            fields=[
                ("id", models.BigAutoField(auto_created=True, primary_key=True, serialize=False, verbose_name="ID")),
                ("customer", models.CharField(max_length=100)),
                ("design", models.FileField(upload_to="designs")),
                ("state", models.CharField(db_index=True, default="received", max_length=20)),
                ("checksum", models.CharField(blank=True, max_length=64)),
                ("taken_at", models.DateTimeField(auto_now_add=True)),
                ("taken_by", models.IntegerField()),
                ("processed_by", models.IntegerField(null=True)),
            ],
        ),
        migrations.CreateModel(
            name="Report",
            fields=[
                ("id", models.BigAutoField(auto_created=True, primary_key=True, serialize=False, verbose_name="ID")),
                ("orders", models.IntegerField()),
                ("written_at", models.DateTimeField(auto_now=True)),
                ("written_by", models.IntegerField()),
            ],
        ),
    ]
