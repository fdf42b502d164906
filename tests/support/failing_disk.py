"""Imitates a failing share or a closed folder, because root may read every real one."""

import errno
import os


def fail_to_inspect(monkeypatch, path, number=errno.EIO):
    _fail(monkeypatch, ("stat", "lstat"), path, number)


def fail_to_list(monkeypatch, folder, number=errno.EIO):
    _fail(monkeypatch, ("listdir", "scandir"), folder, number)


def _fail(monkeypatch, functions, failing, number):
    def wrap(real):
        def call(path=".", **options):
            if str(path).rstrip("/") == str(failing):
                raise OSError(number, os.strerror(number), str(path))
            return real(path, **options)

        return call

    for name in functions:
        monkeypatch.setattr(os, name, wrap(getattr(os, name)))
