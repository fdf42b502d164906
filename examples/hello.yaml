# Three participants learn to classify points, although each of them has only two of the six classes.
# The README has the commands that run this on kind.
apiVersion: fedtrain.dev/v1alpha1
kind: FederatedTraining
metadata: {name: hello}
spec:
  rounds: 10
  pods: Resident                      # keep the pods running between rounds
  participants: [{name: north}, {name: south}, {name: west}]
  quorum: {deadline: 10m}
  evaluation: {by: north}
  exchange: {size: 1Gi}
  trainer:
    image: fedtrain/controller:0.13.0  # has NumPy and the SDK
    command:
    - python
    - -c
    - |
      import numpy as np
      from fedtrain import rounds

      CLASSES = {"north": [0, 1], "south": [2, 3], "west": [4, 5]}
      generator = np.random.default_rng(0)
      centers = generator.normal(size=(6, 16))
      model = {"weight": generator.standard_normal((16, 6), np.float32)}

      def draw_points(classes, seed):
          labels = np.repeat(classes, 100)
          return np.random.default_rng(seed).normal(centers[labels]), labels

      def evaluate(model):
          x, y = draw_points(range(6), seed=1)
          return {"accuracy": float(np.mean((x @ model["weight"]).argmax(axis=1) == y))}

      for rnd in rounds(model, evaluate=evaluate):  # loads the global model into `model`
          classes = CLASSES[rnd.participant]
          x, y = draw_points(classes, seed=classes)
          for _ in range(20):  # gradient descent on a logistic regression
              scores = np.exp(x @ model["weight"])
              error = scores / scores.sum(axis=1, keepdims=True) - np.eye(6)[y]
              model["weight"] -= x.T @ error / len(x)
          rnd.submit(samples=len(x))
