"""Imitates a failing share or a closed folder, because root may read every real one."""

import errno
import os


def fail_to_inspect(monkeypatch, failing, number=errno.EIO):
    """Make `os.stat` and `os.lstat` raise an error for one path."""

    def wrap(real):
        def inspect(path, **options):
            if str(path) == str(failing):
                raise OSError(number, os.strerror(number), str(path))
            return real(path, **options)

        return inspect

    for name in ("stat", "lstat"):
        monkeypatch.setattr(os, name, wrap(getattr(os, name)))
