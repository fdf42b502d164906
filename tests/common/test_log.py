"""The lines that fedtrain writes into a pod's log."""

import io
import sys

from fedtrain.log import log


def test_a_line_is_one_write_so_that_another_process_cannot_come_between(monkeypatch):
    writes = []

    class Stream(io.StringIO):
        def write(self, text):
            writes.append(text)

    monkeypatch.setattr(sys, "stderr", Stream())
    log("hello")
    assert [text for text in writes if text] == ["fedtrain: hello\n"]
