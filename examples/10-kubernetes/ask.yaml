# Loads the trained model and asks it about some diagnoses. Any image with Transformers will do.
apiVersion: batch/v1
kind: Job
metadata: {name: ask}
spec:
  backoffLimit: 0
  template:
    spec:
      restartPolicy: Never
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        seccompProfile: {type: RuntimeDefault}
      containers:
      - name: ask
        image: fedtrain/recipes:0.13.0
        imagePullPolicy: Never  # kind loads the image; remove this line to use a registry
        command:
        - python
        - -c
        - |
          import transformers

          transformers.logging.set_verbosity_error()
          transformers.logging.disable_progress_bar()
          chat = transformers.pipeline("text-generation", "/models/specialties")
          system = "Answer cardiology, dermatology, gastroenterology, neurology, pulmonology or urology."
          for diagnosis in ("Acute myocardial infarction", "Chronic gastritis", "Calculus of kidney"):
              messages = [{"role": "system", "content": system}, {"role": "user", "content": diagnosis}]
              (answer,) = chat(messages, max_new_tokens=12, do_sample=False)
              print(f"{diagnosis}: {answer['generated_text'][-1]['content']}")
        securityContext: {allowPrivilegeEscalation: false, capabilities: {drop: [ALL]}}
        volumeMounts:
        - {name: models, mountPath: /models, readOnly: true}
      volumes:
      - {name: models, persistentVolumeClaim: {claimName: models}}
