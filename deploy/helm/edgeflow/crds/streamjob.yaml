apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  name: streamjobs.edgeflow.io
spec:
  group: edgeflow.io
  scope: Namespaced
  names: {kind: StreamJob, plural: streamjobs, singular: streamjob, shortNames: [sj]}
  versions:
    - name: v1
      served: true
      storage: true
      subresources:
        status: {}
      additionalPrinterColumns:
        - {name: State, type: string, jsonPath: .status.state}
        - {name: Ready, type: string, jsonPath: '.status.conditions[?(@.type=="Ready")].status'}
        - {name: Revision, type: integer, jsonPath: .status.revision}
        - {name: Parallelism, type: integer, jsonPath: .status.parallelism}
        - {name: Restarts, type: integer, jsonPath: .status.restarts}
        - {name: Checkpoint, type: date, jsonPath: .status.lastCheckpointTime}
        - {name: Age, type: date, jsonPath: .metadata.creationTimestamp}
        - {name: Reason, type: string, jsonPath: .status.reason}
      schema:
        openAPIV3Schema:
          description: An EdgeFlow job. Deleting the resource stops the job with a savepoint.
          type: object
          required: [spec]
          properties:
            spec:
              type: object
              required: [sql]
              properties:
                sql:
                  description: The job's SQL. A change keeps the job's state, and is rolled back if it does not start.
                  type: string
                  minLength: 1
                  maxLength: 262144
                variables:
                  description: The values of ${KEY} in the SQL.
                  type: object
                  additionalProperties: {type: string}
                parallelism:
                  description: The parallelism. For an autoscaled job, only the initial one.
                  type: integer
                  minimum: 1
                  maximum: 1024
                state:
                  description: A suspended job is stopped with a savepoint, from which it resumes.
                  type: string
                  enum: [running, suspended]
                  default: running
                allowStateLoss:
                  description: Allows one change that drops state. The refusal of that change names the value.
                  type: string
                ignoreStateOf:
                  description: The id of a job whose state is not continued. Without it, a job resumes the last one of its name.
                  type: string
                  maxLength: 256
                fromSavepoint:
                  description: The id or path of the savepoint that the job's first run starts from.
                  type: string
                  maxLength: 1024
            status:
              type: object
              properties:
                observedGeneration: {type: integer, format: int64}
                state: {type: string}
                reason: {type: string}
                jobId: {type: string}
                revision: {type: integer}
                parallelism: {type: integer}
                restarts: {type: integer}
                lastCheckpoint: {type: integer, format: int64}
                lastCheckpointTime: {type: string, format: date-time}
                updateTime: {type: string, format: date-time}
                conditions:
                  type: array
                  x-kubernetes-list-type: map
                  x-kubernetes-list-map-keys: [type]
                  items:
                    type: object
                    required: [type, status]
                    properties:
                      type: {type: string}
                      status: {type: string}
                      reason: {type: string}
                      message: {type: string}
                      observedGeneration: {type: integer, format: int64}
                      lastTransitionTime: {type: string, format: date-time}
