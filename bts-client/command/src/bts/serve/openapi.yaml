openapi: 3.1.0
info:
  title: bts serve
  version: '1'
  description: Tuples, keys and task queues of BTS. The server runs on loopback, holds the private key and checks the quorum.
security: [{ token: [] }]
paths:
  /spaces/{space}/out:
    parameters: [{ $ref: '#/components/parameters/space' }]
    post:
      operationId: out
      summary: Write a tuple
      requestBody: { $ref: '#/components/requestBodies/Out' }
      responses:
        '200': { $ref: '#/components/responses/Done' }
        default: { $ref: '#/components/responses/Error' }
  /spaces/{space}/rd:
    parameters: [{ $ref: '#/components/parameters/space' }]
    post:
      operationId: rd
      summary: Read a matching tuple, waiting for one
      requestBody: { $ref: '#/components/requestBodies/Find' }
      responses:
        '200': { $ref: '#/components/responses/Found' }
        default: { $ref: '#/components/responses/Error' }
  /spaces/{space}/rdp:
    parameters: [{ $ref: '#/components/parameters/space' }]
    post:
      operationId: rdp
      summary: Read a matching tuple, if there is one
      requestBody: { $ref: '#/components/requestBodies/Find' }
      responses:
        '200': { $ref: '#/components/responses/Found' }
        default: { $ref: '#/components/responses/Error' }
  /spaces/{space}/in:
    parameters: [{ $ref: '#/components/parameters/space' }]
    post:
      operationId: take
      summary: Take a matching tuple, waiting for one
      description: If the caller disconnects before the response is sent, the tuple stays or is put back. The tuple is lost if the caller never reads the response, or if `bts serve` ends or cannot write the tuple again.
      requestBody: { $ref: '#/components/requestBodies/Find' }
      responses:
        '200': { $ref: '#/components/responses/Found' }
        default: { $ref: '#/components/responses/Error' }
  /spaces/{space}/inp:
    parameters: [{ $ref: '#/components/parameters/space' }]
    post:
      operationId: inp
      summary: Take a matching tuple, if there is one
      requestBody: { $ref: '#/components/requestBodies/Find' }
      responses:
        '200': { $ref: '#/components/responses/Found' }
        default: { $ref: '#/components/responses/Error' }
  /spaces/{space}/swap:
    parameters: [{ $ref: '#/components/parameters/space' }]
    post:
      operationId: swap
      summary: Replace a matching tuple atomically, waiting for one, and return the old tuple
      requestBody: { $ref: '#/components/requestBodies/Swap' }
      responses:
        '200': { $ref: '#/components/responses/Found' }
        default: { $ref: '#/components/responses/Error' }
  /spaces/{space}/swapp:
    parameters: [{ $ref: '#/components/parameters/space' }]
    post:
      operationId: swapp
      summary: Replace a matching tuple atomically, if there is one, and return the old tuple
      requestBody: { $ref: '#/components/requestBodies/Swap' }
      responses:
        '200': { $ref: '#/components/responses/Found' }
        default: { $ref: '#/components/responses/Error' }
  /spaces/{space}/rd-all:
    parameters: [{ $ref: '#/components/parameters/space' }]
    post:
      operationId: rdAll
      summary: Read all matching tuples
      requestBody: { $ref: '#/components/requestBodies/Find' }
      responses:
        '200': { $ref: '#/components/responses/All' }
        default: { $ref: '#/components/responses/Error' }
  /spaces/{space}/count:
    parameters: [{ $ref: '#/components/parameters/space' }]
    post:
      operationId: count
      summary: Count the matching tuples
      requestBody: { $ref: '#/components/requestBodies/Find' }
      responses:
        '200': { $ref: '#/components/responses/Count' }
        default: { $ref: '#/components/responses/Error' }
  /spaces/{space}/watch:
    parameters: [{ $ref: '#/components/parameters/space' }]
    post:
      operationId: watch
      summary: Stream the matching tuples that clients write from now on
      requestBody: { $ref: '#/components/requestBodies/Watch' }
      responses:
        '200': { $ref: '#/components/responses/Events' }
        default: { $ref: '#/components/responses/Error' }
  /spaces/{space}/keys/{key}:
    parameters: [{ $ref: '#/components/parameters/space' }, { $ref: '#/components/parameters/key' }]
    get:
      operationId: getKey
      summary: Read a key
      responses:
        '200': { $ref: '#/components/responses/Key' }
        default: { $ref: '#/components/responses/Error' }
    put:
      operationId: setKey
      summary: Set a key, or compare and set it
      requestBody: { $ref: '#/components/requestBodies/Set' }
      responses:
        '200': { $ref: '#/components/responses/Version' }
        default: { $ref: '#/components/responses/Error' }
    delete:
      operationId: deleteKey
      summary: Delete the value of a key
      responses:
        '200': { $ref: '#/components/responses/Deleted' }
        default: { $ref: '#/components/responses/Error' }
  /spaces/{space}/queues/{queue}/push:
    parameters: [{ $ref: '#/components/parameters/space' }, { $ref: '#/components/parameters/queue' }]
    post:
      operationId: push
      summary: Add a task
      requestBody: { $ref: '#/components/requestBodies/Push' }
      responses:
        '200': { $ref: '#/components/responses/Pushed' }
        default: { $ref: '#/components/responses/Error' }
  /spaces/{space}/queues/{queue}/close:
    parameters: [{ $ref: '#/components/parameters/space' }, { $ref: '#/components/parameters/queue' }]
    post:
      operationId: close
      summary: Refuse new tasks, so that workers and readers end when nothing is left
      responses:
        '200': { $ref: '#/components/responses/Done' }
        default: { $ref: '#/components/responses/Error' }
  /spaces/{space}/queues/{queue}/claim:
    parameters: [{ $ref: '#/components/parameters/space' }, { $ref: '#/components/parameters/queue' }]
    post:
      operationId: claim
      summary: Claim a task, waiting for one
      description: End the claim with `deliver` or `fail`. An expired claim counts as a failed attempt.
      requestBody: { $ref: '#/components/requestBodies/Work' }
      responses:
        '200': { $ref: '#/components/responses/Task' }
        '204': { description: The queue is closed and has no unfinished task. }
        default: { $ref: '#/components/responses/Error' }
  /spaces/{space}/queues/{queue}/result:
    parameters: [{ $ref: '#/components/parameters/space' }, { $ref: '#/components/parameters/queue' }]
    post:
      operationId: result
      summary: Claim a result, waiting for one
      description: End the claim with `confirm`. If the claim expires, the result is delivered again.
      requestBody: { $ref: '#/components/requestBodies/Wait' }
      responses:
        '200': { $ref: '#/components/responses/Result' }
        '204': { description: The queue is closed and all results are confirmed. }
        default: { $ref: '#/components/responses/Error' }
  /claims/{claim}/renew:
    parameters: [{ $ref: '#/components/parameters/claim' }]
    post:
      operationId: renew
      summary: Renew a claim
      responses:
        '200': { $ref: '#/components/responses/Done' }
        default: { $ref: '#/components/responses/Error' }
  /claims/{claim}/deliver:
    parameters: [{ $ref: '#/components/parameters/claim' }]
    post:
      operationId: deliver
      summary: Deliver the result of a claimed task
      requestBody: { $ref: '#/components/requestBodies/Deliver' }
      responses:
        '200': { $ref: '#/components/responses/Done' }
        default: { $ref: '#/components/responses/Error' }
  /claims/{claim}/fail:
    parameters: [{ $ref: '#/components/parameters/claim' }]
    post:
      operationId: fail
      summary: Report that an attempt at a claimed task has failed
      requestBody: { $ref: '#/components/requestBodies/Fail' }
      responses:
        '200': { $ref: '#/components/responses/Done' }
        default: { $ref: '#/components/responses/Error' }
  /claims/{claim}/confirm:
    parameters: [{ $ref: '#/components/parameters/claim' }]
    post:
      operationId: confirm
      summary: Remove a claimed result from the queue
      description: A failed task stays in the queue, so that it can be retried.
      responses:
        '200': { $ref: '#/components/responses/Done' }
        default: { $ref: '#/components/responses/Error' }
components:
  securitySchemes:
    token: { type: http, scheme: bearer, description: 'The value of BTS_TOKEN, or the token that the server prints.' }
  parameters:
    space: { name: space, in: path, required: true, schema: { type: string, minLength: 1 } }
    key: { name: key, in: path, required: true, schema: { type: string, minLength: 1 } }
    queue: { name: queue, in: path, required: true, schema: { type: string, minLength: 1 } }
    claim: { name: claim, in: path, required: true, schema: { type: string, minLength: 1 } }
  requestBodies:
    Out:
      required: true
      content:
        application/json:
          schema:
            type: object
            additionalProperties: false
            required: [tuple]
            properties:
              tuple: { $ref: '#/components/schemas/Tuple' }
              ttl: { $ref: '#/components/schemas/Ttl' }
              timeout: { $ref: '#/components/schemas/Timeout' }
    Find:
      required: true
      content:
        application/json:
          schema:
            type: object
            additionalProperties: false
            required: [template]
            properties:
              template: { $ref: '#/components/schemas/Template' }
              timeout: { $ref: '#/components/schemas/Timeout' }
    Swap:
      required: true
      content:
        application/json:
          schema:
            type: object
            additionalProperties: false
            required: [template, tuple]
            properties:
              template: { $ref: '#/components/schemas/Template' }
              tuple: { $ref: '#/components/schemas/Replacement' }
              ttl: { $ref: '#/components/schemas/Ttl' }
              timeout: { $ref: '#/components/schemas/Timeout' }
    Watch:
      required: true
      content:
        application/json:
          schema:
            type: object
            additionalProperties: false
            required: [template]
            properties:
              template: { $ref: '#/components/schemas/Template' }
              existing: { type: boolean, description: First report the tuples that already exist. }
              taken: { type: boolean, description: 'Also report tuples that are taken, are replaced, or expire.' }
    Set:
      required: true
      content:
        application/json:
          schema:
            type: object
            additionalProperties: false
            required: [value]
            properties:
              value: { $ref: '#/components/schemas/Field' }
              if_version: { type: [integer, 'null'], minimum: 0, description: Fail with `conflict` unless the key has this version. }
              ttl: { $ref: '#/components/schemas/Ttl' }
              timeout: { $ref: '#/components/schemas/Timeout' }
    Push:
      required: true
      content:
        application/json:
          schema:
            type: object
            additionalProperties: false
            required: [task]
            properties:
              task: { $ref: '#/components/schemas/Field' }
              after: { type: array, items: { type: string }, description: Ids of tasks of the same queue that must finish first. }
              timeout: { $ref: '#/components/schemas/Timeout' }
    Work:
      content:
        application/json:
          schema:
            type: object
            additionalProperties: false
            properties:
              lease: { $ref: '#/components/schemas/Lease' }
              attempts: { type: [integer, 'null'], minimum: 1, maximum: 4294967295, default: 3, description: Attempts per task. }
              timeout: { $ref: '#/components/schemas/Timeout' }
    Wait:
      content:
        application/json:
          schema:
            type: object
            additionalProperties: false
            properties:
              lease: { $ref: '#/components/schemas/Lease' }
              timeout: { $ref: '#/components/schemas/Timeout' }
    Deliver:
      required: true
      content:
        application/json:
          schema:
            type: object
            additionalProperties: false
            required: [result]
            properties:
              result: { $ref: '#/components/schemas/Field' }
    Fail:
      required: true
      content:
        application/json:
          schema:
            type: object
            additionalProperties: false
            required: [error]
            properties:
              error: { type: string }
  responses:
    Done:
      description: The operation is done.
      content:
        application/json:
          schema:
            type: object
    Found:
      description: The tuple and its author. Both are null if nothing matched at one instant during the request. A tuple that was put back or restored has no author.
      content:
        application/json:
          schema: { $ref: '#/components/schemas/Found' }
    All:
      description: The matching tuples, in no order.
      content:
        application/json:
          schema:
            type: object
            required: [tuples]
            properties:
              tuples: { type: array, items: { $ref: '#/components/schemas/Found' } }
    Count:
      description: The number of matching tuples.
      content:
        application/json:
          schema:
            type: object
            required: [count]
            properties:
              count: { type: integer }
    Events:
      description: >-
        One JSON object on each line, beginning with `started`. `missed` means that events may be missing. `error` has the
        fields of an error, and ends the stream unless its kind is `unreadable`.
      content:
        application/x-ndjson:
          schema:
            type: object
            required: [event]
            properties:
              event: { enum: [started, written, taken, missed, error] }
              tuple: { $ref: '#/components/schemas/Tuple' }
              author: { anyOf: [{ $ref: '#/components/schemas/Author' }, { type: 'null' }] }
    Key:
      description: The value and its author, or nulls. A key that was never set has version 0.
      content:
        application/json:
          schema:
            type: object
            required: [value, version, author]
            properties:
              value: { anyOf: [{ $ref: '#/components/schemas/Field' }, { type: 'null' }] }
              version: { type: integer }
              author: { anyOf: [{ $ref: '#/components/schemas/Author' }, { type: 'null' }] }
    Version:
      description: The new version.
      content:
        application/json:
          schema:
            type: object
            required: [version]
            properties:
              version: { type: integer }
    Deleted:
      description: Whether the key had a value.
      content:
        application/json:
          schema:
            type: object
            required: [deleted]
            properties:
              deleted: { type: boolean }
    Pushed:
      description: The id of the task.
      content:
        application/json:
          schema:
            type: object
            required: [id]
            properties:
              id: { type: string }
    Task:
      description: A claimed task.
      content:
        application/json:
          schema:
            type: object
            required: [id, task, claim]
            properties:
              id: { type: string }
              task: { $ref: '#/components/schemas/Field' }
              claim: { type: string }
    Result:
      description: A finished task with its `result`, or a failed one with its last `error`.
      content:
        application/json:
          schema:
            type: object
            required: [id, task, claim]
            properties:
              id: { type: string }
              task: { $ref: '#/components/schemas/Field' }
              result: { $ref: '#/components/schemas/Field' }
              error: { type: string }
              claim: { type: string }
    Error:
      description: >-
        The kinds and their statuses are invalid 400, unauthorized 401, refused 403, no_such_path 404, wrong_method 405,
        conflict 409, queue_closed 409, claim_lost 410, too_large 413, unreadable 422, failed 500, no_quorum 503, timeout 504.
      content:
        application/json:
          schema:
            type: object
            required: [kind, message, may_take_effect]
            properties:
              kind:
                enum: [invalid, unauthorized, refused, no_such_path, wrong_method, conflict, queue_closed, claim_lost,
                       too_large, unreadable, failed, no_quorum, timeout]
              message: { type: string }
              may_take_effect: { type: boolean, description: Whether the operation may have taken effect or may still do so. }
  schemas:
    Field:
      description: Text, an integer (17), a float (17.0), a boolean, bytes in hexadecimal, or the float inf, -inf or nan.
      anyOf:
        - type: string
        - type: number
        - type: boolean
        - { type: object, additionalProperties: false, required: [bytes], properties: { bytes: { type: string, pattern: '^([0-9a-fA-F]{2})*$' } } }
        - { type: object, additionalProperties: false, required: [float], properties: { float: { type: string } } }
    Tuple: { type: array, items: { $ref: '#/components/schemas/Field' } }
    Template:
      description: A field matches an equal field, a type matches any field of that type, and null matches anything.
      type: array
      items:
        anyOf:
          - $ref: '#/components/schemas/Field'
          - type: 'null'
          - { type: object, additionalProperties: false, required: [type], properties: { type: { enum: [int, uint, float, bool, string, bytes] } } }
    Replacement:
      description: The new tuple. `taken` stands for a field of the old tuple, counted from 0.
      type: array
      items:
        anyOf:
          - $ref: '#/components/schemas/Field'
          - { type: object, additionalProperties: false, required: [taken], properties: { taken: { type: integer, minimum: 0 } } }
    Author:
      description: The client that signed the data, with its name in the cluster file and its public key.
      type: object
      required: [name, key]
      properties:
        name: { type: [string, 'null'] }
        key: { type: string }
    Found:
      type: object
      required: [tuple, author]
      properties:
        tuple: { anyOf: [{ $ref: '#/components/schemas/Tuple' }, { type: 'null' }] }
        author: { anyOf: [{ $ref: '#/components/schemas/Author' }, { type: 'null' }] }
    Timeout:
      description: Seconds, including the wait for a match or a task. By default, that wait is unlimited.
      type: [number, 'null']
      minimum: 0.1
      maximum: 1000000000
    Ttl:
      description: Seconds until the tuple or value expires.
      type: [number, 'null']
      minimum: 0.1
      maximum: 1000000000
    Lease:
      description: Seconds until the claim ends, unless the caller renews it. The default is 60.
      type: [number, 'null']
      minimum: 0.1
      maximum: 1000000000
