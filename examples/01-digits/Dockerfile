# Image for the participants of federation.yaml: the trainer image with scikit-learn and the script.
#
#   docker build -t fedtrain-digits --build-arg TRAINER=fedtrain/trainer:dev examples/01-digits
ARG TRAINER=fedtrain/trainer:dev
FROM ${TRAINER}
# The virtual environment belongs to root, so that a participant's pod cannot change it. A later
# layer copies the script, so that a changed script transfers only a few kilobytes.
USER root
RUN HOME=/root pip install --no-cache-dir --constraint /opt/fedtrain/constraints.txt scikit-learn==1.10.0
COPY train.py /workspace/
USER 65532:65532
WORKDIR /workspace
CMD ["torchrun", "train.py"]
