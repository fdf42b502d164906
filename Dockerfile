# Images from one file:
#
#   docker build --target controller -t fedtrain/controller:dev .   # operator and aggregator: no torch
#   docker build --target tracker    -t fedtrain/tracker:dev .      # the chart's tracking.enabled
#   docker build --target trainer    -t fedtrain/trainer:dev .      # what participants run, or build FROM
#   docker build --target recipes    -t fedtrain/recipes:dev .      # the trainer.image of spec.recipe, or a site
#
# The target recipes-cpu, near the end, is recipes without CUDA.
#
# For other GPUs, such as AMD's, trainer and recipes take the build arguments TORCH, TORCHVISION
# and TORCH_INDEX, which docs/reference/hardware.md describes.
#
# `make images` gives them the labels of a release.
#
# Any base with Python 3.15 or newer as `python3`, with its venv and pip, will do. Without apt, the
# images have only the base's C compiler, and the compiled kernel only if that is gcc 14 or newer.
# Everything is in one virtual environment, so `python` and `torchrun` mean the same on each of them.
# What is large and seldom changes comes first, our own code last: a change of it moves less than a
# megabyte.
ARG BASE=python:3.15-slim-trixie


FROM ${BASE} AS common
ENV PATH=/opt/fedtrain/bin:$PATH \
    PYTHONUNBUFFERED=1
# The official Python images have no bytecode for the standard library, and a pod cannot write any,
# so every process would compile it again. Python's own tests have files with invalid syntax.
RUN python3 -m compileall -q -j 0 -x '/(tests?|site-packages)/' \
    "$(python3 -c 'import sysconfig; print(sysconfig.get_path("stdlib"))')"
WORKDIR /workspace
# Scripts write to their working directory, and a pod may run as any user. As in /tmp, that user
# cannot replace the files that an image has put there.
RUN chmod 1777 /workspace


# The optional compiled kernel; of this stage only the folder /kernel goes into an image.
FROM ${BASE} AS kernel
RUN if command -v apt-get; then \
      apt-get update -q \
   && apt-get install -q -y --no-install-recommends gcc libc6-dev; \
    fi
COPY trainer/fedtrain/kernel/kernel.c trainer/fedtrain/kernel/compiler.py /kernel/
RUN if command -v gcc; then CC=gcc python3 /kernel/compiler.py; fi


# The controller's packages, on which the tests also build an image without torch.
FROM common AS packages
COPY requirements/controller.txt /opt/fedtrain/
# The image has no pip and no tests of the packages. The Kubernetes client is half of all that is
# installed: the image has only its bytecode, without docstrings. compileall uses all cores, pip one.
RUN python3 -m venv /opt/fedtrain \
 && pip install --no-cache-dir --no-compile --require-hashes \
    --requirement /opt/fedtrain/controller.txt \
 && pip uninstall --quiet --yes setuptools pip \
 && cd /opt/fedtrain/lib/python3.*/site-packages \
 && echo /opt/fedtrain/code > fedtrain.pth \
 && find . -type d -name tests -prune -exec rm -r {} + \
 && python -m compileall -q -j 0 -b -o 2 kubernetes \
 && find kubernetes ! -name '*.pyc' -type f -delete \
 && python -m compileall -q -j 0 .


FROM packages AS controller
COPY operator/fedoperator /opt/fedtrain/code/fedoperator
COPY trainer/fedtrain /opt/fedtrain/code/fedtrain
COPY --from=kernel /kernel/ /opt/fedtrain/code/fedtrain/kernel/
RUN python -m compileall -q /opt/fedtrain/code
# A pod may run as a user that /etc/passwd does not know, and libraries ask for both.
ENV HOME=/tmp LOGNAME=fedtrain
USER 65532:65532
CMD ["python", "-m", "fedoperator"]
ARG VERSION=dev
ARG REVISION=""
ARG CREATED=""
ARG SOURCE=""
LABEL org.opencontainers.image.title="fedtrain/controller" \
      org.opencontainers.image.description="The operator and the aggregator of fedtrain" \
      org.opencontainers.image.licenses="Apache-2.0" \
      org.opencontainers.image.version="$VERSION" \
      org.opencontainers.image.revision="$REVISION" \
      org.opencontainers.image.created="$CREATED" \
      org.opencontainers.image.source="$SOURCE"


# The controller with the clients of trackers, which nothing else of it imports.
FROM controller AS tracker
USER root
COPY requirements/tracker.txt /opt/fedtrain/
RUN python -m ensurepip \
 && python -m pip install --no-cache-dir --require-hashes --requirement /opt/fedtrain/tracker.txt \
 && python -m pip uninstall --quiet --yes pip
USER 65532:65532
CMD ["python", "-m", "fedoperator.cli", "track", "--all"]
# The other labels are the controller's.
LABEL org.opencontainers.image.title="fedtrain/tracker" \
      org.opencontainers.image.description="Sends the rounds of fedtrain to MLflow and TensorBoard"


# The trainer's packages take gigabytes, so the images trainer and recipes share this layer.
FROM common AS torch
ARG TORCH=""
ARG TORCH_INDEX=""
COPY requirements/other-torch.sh /opt/fedtrain/
COPY requirements/trainer.txt /opt/fedtrain/
RUN python3 -m venv /opt/fedtrain \
 && if test -z "$TORCH$TORCH_INDEX"; then \
      pip install --no-cache-dir --require-hashes --requirement /opt/fedtrain/trainer.txt; \
    else \
      sh /opt/fedtrain/other-torch.sh install /opt/fedtrain/trainer.txt; \
    fi
# On a GPU, Triton compiles a Python extension before its first kernel. The official Python images
# have the headers for that, whereas Debian's Python has them in a package. NCCL loads the verbs
# libraries for InfiniBand and RoCE, and falls back to TCP without them.
RUN if command -v apt-get; then \
      include=$(python -c 'import sysconfig; print(sysconfig.get_path("include"))') \
   && headers=$(test -f "$include/Python.h" || echo "lib$(basename "$include")-dev") \
   && apt-get update -q \
   && apt-get install -q -y --no-install-recommends \
        gcc libc6-dev $headers libibverbs1 ibverbs-providers librdmacm1 \
   && rm -r /var/lib/apt/lists/*; \
    fi
# GKE mounts the driver in /usr/local/nvidia, and leaves the search paths to the image. Unlike
# NVIDIA's images, this one does not set NVIDIA_VISIBLE_DEVICES=all, which would show all GPUs of a
# node to a pod that has asked for none.
ENV PATH=$PATH:/usr/local/nvidia/bin \
    LD_LIBRARY_PATH=${LD_LIBRARY_PATH:+$LD_LIBRARY_PATH:}/usr/local/nvidia/lib64 \
    NVIDIA_DRIVER_CAPABILITIES=compute,utility


# The trainer with all that spec.recipe and `fedtrain site run` need. It does not start FROM trainer,
# because every change of our code would then install these packages again.
FROM torch AS recipes
ARG TORCH=""
ARG TORCHVISION=""
ARG TORCH_INDEX=""
COPY requirements/recipes.txt /opt/fedtrain/
RUN if test -z "$TORCH$TORCHVISION"; then \
      pip install --no-cache-dir --require-hashes --requirement /opt/fedtrain/recipes.txt; \
    else \
      sh /opt/fedtrain/other-torch.sh install /opt/fedtrain/recipes.txt; \
    fi
COPY constraints.txt /opt/fedtrain/
RUN test -z "$TORCH" || sh /opt/fedtrain/other-torch.sh constrain /opt/fedtrain/constraints.txt
RUN echo /opt/fedtrain/code > "$(echo /opt/fedtrain/lib/python3.*/site-packages)/fedtrain.pth"
RUN printf '#!/bin/sh\nexec /opt/fedtrain/bin/python -P -m fedoperator.cli "$@"\n' \
    > /opt/fedtrain/bin/fedtrain \
 && chmod 755 /opt/fedtrain/bin/fedtrain \
 && mkdir /var/lib/fedtrain
COPY operator/fedoperator /opt/fedtrain/code/fedoperator
COPY trainer/fedtrain /opt/fedtrain/code/fedtrain
COPY --from=kernel /kernel/ /opt/fedtrain/code/fedtrain/kernel/
RUN python -m compileall -q /opt/fedtrain/code
# A site refuses to keep its ledger where it would vanish with the container. There is no VOLUME,
# because `--rm` deletes the anonymous volume that it would make.
ENV FEDTRAIN_HOME=/var/lib/fedtrain FEDTRAIN_IN_CONTAINER=1
# A pod may run as a user that /etc/passwd does not know, and libraries ask for both.
ENV HOME=/tmp LOGNAME=fedtrain
USER 65532:65532
CMD ["python"]
ARG VERSION=dev
ARG REVISION=""
ARG CREATED=""
ARG SOURCE=""
LABEL org.opencontainers.image.title="fedtrain/recipes" \
      org.opencontainers.image.description="The recipes of fedtrain, which fine-tune language models" \
      org.opencontainers.image.licenses="Apache-2.0" \
      org.opencontainers.image.version="$VERSION" \
      org.opencontainers.image.revision="$REVISION" \
      org.opencontainers.image.created="$CREATED" \
      org.opencontainers.image.source="$SOURCE"


# What is built FROM this installs more as root: USER root, RUN pip install ..., USER 65532:65532.
FROM torch AS trainer
ARG TORCH=""
# What is built FROM this has its versions from here.
COPY constraints.txt /opt/fedtrain/
RUN test -z "$TORCH" || sh /opt/fedtrain/other-torch.sh constrain /opt/fedtrain/constraints.txt
RUN echo /opt/fedtrain/code > "$(echo /opt/fedtrain/lib/python3.*/site-packages)/fedtrain.pth"
COPY trainer/fedtrain /opt/fedtrain/code/fedtrain
COPY --from=kernel /kernel/ /opt/fedtrain/code/fedtrain/kernel/
RUN python -m compileall -q /opt/fedtrain/code
# A pod may run as a user that /etc/passwd does not know, and libraries ask for both.
ENV HOME=/tmp LOGNAME=fedtrain
USER 65532:65532
CMD ["python"]
ARG VERSION=dev
ARG REVISION=""
ARG CREATED=""
ARG SOURCE=""
LABEL org.opencontainers.image.title="fedtrain/trainer" \
      org.opencontainers.image.description="torch and the fedtrain SDK, for participants" \
      org.opencontainers.image.licenses="Apache-2.0" \
      org.opencontainers.image.version="$VERSION" \
      org.opencontainers.image.revision="$REVISION" \
      org.opencontainers.image.created="$CREATED" \
      org.opencontainers.image.source="$SOURCE"


# The recipes without CUDA. PyPI's torch cannot be imported without CUDA's libraries, so TORCH_WHEEL
# is the link to PyTorch's own CPU wheel, ending in #sha256=... pip refuses a link without that hash,
# and a wheel of another version than the pinned one. All other packages keep their pinned hashes.
FROM common AS recipes-cpu
ARG TORCH_WHEEL
COPY requirements/recipes.txt /opt/fedtrain/
RUN : "${TORCH_WHEEL:?must be the link to a CPU wheel of torch, see docs/reference/hardware.md}" \
 && sed -i -E '/^(cuda-|nvidia-|triton==)/,/[^\\]$/d' /opt/fedtrain/recipes.txt \
 && python3 -m venv /opt/fedtrain \
 && pip install --no-cache-dir --require-hashes --requirement /opt/fedtrain/recipes.txt \
    "torch @ $TORCH_WHEEL"
COPY constraints.txt /opt/fedtrain/
RUN echo /opt/fedtrain/code > "$(echo /opt/fedtrain/lib/python3.*/site-packages)/fedtrain.pth"
RUN printf '#!/bin/sh\nexec /opt/fedtrain/bin/python -P -m fedoperator.cli "$@"\n' \
    > /opt/fedtrain/bin/fedtrain \
 && chmod 755 /opt/fedtrain/bin/fedtrain \
 && mkdir /var/lib/fedtrain
COPY operator/fedoperator /opt/fedtrain/code/fedoperator
COPY trainer/fedtrain /opt/fedtrain/code/fedtrain
COPY --from=kernel /kernel/ /opt/fedtrain/code/fedtrain/kernel/
RUN python -m compileall -q /opt/fedtrain/code
# A site refuses to keep its ledger where it would vanish with the container. There is no VOLUME,
# because `--rm` deletes the anonymous volume that it would make.
ENV FEDTRAIN_HOME=/var/lib/fedtrain FEDTRAIN_IN_CONTAINER=1
# A pod may run as a user that /etc/passwd does not know, and libraries ask for both.
ENV HOME=/tmp LOGNAME=fedtrain
USER 65532:65532
CMD ["python"]
ARG VERSION=dev
ARG REVISION=""
ARG CREATED=""
ARG SOURCE=""
LABEL org.opencontainers.image.title="fedtrain/recipes-cpu" \
      org.opencontainers.image.description="The recipes of fedtrain, without CUDA" \
      org.opencontainers.image.licenses="Apache-2.0" \
      org.opencontainers.image.version="$VERSION" \
      org.opencontainers.image.revision="$REVISION" \
      org.opencontainers.image.created="$CREATED" \
      org.opencontainers.image.source="$SOURCE"


# A build without --target gives the trainer. recipes-cpu comes after all other targets, because
# Docker's legacy builder runs every stage before its target.
FROM trainer
