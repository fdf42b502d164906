"""A fork server imports only the libraries that a script imports before it does anything else."""

import sys

import pytest

from fedtrain.supervisor import leading_imports

OWN = {
    "task.py": "import yaml\nSIZE = 2 * 5\ndef train(): pass\nif __name__ == '__main__': train()",
    "patches.py": "import os\nos.environ['A'] = '1'\nimport yaml",
    "package/__init__.py": "from . import inner\nfrom .deep.leaf import x",
    "package/inner.py": "import package, json",
    "package/deep/leaf.py": "from .. import inner\nimport csv\nx = 1",
    "json/data.txt": "",
    "queue.py": "import yaml",
}
CASES = {
    "'''Text.'''\nimport os, numpy as np\nfrom fedtrain import rounds": [
        "import os",
        "import numpy",
        "from fedtrain import rounds",
    ],
    "import os\nos.environ['A'] = '1'\nimport numpy": ["import os"],
    "import os\nA = os.environ.setdefault('A', '1')\nimport numpy": ["import os"],
    "def f(): import yaml\nclass C:\n  x: int\nlazy import csv\nimport numpy": ["import numpy"],
    "class C:\n  patch()\nimport numpy": [],
    "import task\nimport numpy": ["import yaml", "import numpy"],
    "import patches\nimport numpy": ["import os"],
    "import package\nimport numpy": ["import json", "import csv", "import numpy"],
    "import queue": ["import yaml"],
    "import missing\nimport numpy": [],
    "if __name__ == '__main__': patch()\nimport numpy": [],
    "from __future__ import annotations\nif TYPE_CHECKING: import yaml\nimport csv": ["import csv"],
    "from torch import nn": ["from torch import nn", "import torch._dynamo"],
    "import torch\nos.environ['TORCHDYNAMO_DISABLE'] = '1'": ["import torch"],
    "import torch\nload_dotenv()": ["import torch"],
    "import numpy\ndef (": [],
}


@pytest.mark.parametrize("script", CASES)
def test_the_leading_imports(tmp_path, script):
    for name, text in (OWN | {"train.py": script}).items():
        (tmp_path / name).parent.mkdir(exist_ok=True, parents=True)
        (tmp_path / name).write_text(text)
    found = leading_imports.find(tmp_path / "train.py", [str(tmp_path), *sys.path])
    assert found == CASES[script]
