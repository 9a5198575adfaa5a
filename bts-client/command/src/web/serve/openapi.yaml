openapi: 3.1.0
info:
  title: bts serve
  version: '1'
  description: Tuples, keys and task queues of BTS. The server runs on a Unix socket or on loopback, holds the private key and checks the quorum.
security: [{ token: [] }]
paths:
  /spaces:
    get:
      operationId: listSpaces
      summary: List the spaces, with sizes and quota usage
      responses:
        '200': { $ref: '#/components/responses/Spaces' }
        default: { $ref: '#/components/responses/Error' }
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
  /spaces/{space}/claim:
    parameters: [{ $ref: '#/components/parameters/space' }]
    post:
      operationId: claimTuple
      summary: Claim a matching tuple, waiting for one
      description: The claim hides the tuple. Renew it within `lease` seconds, and end it with `commit`, `release`, `put-back` or `give-up`. After a timeout, the tuple stays in the space.
      requestBody: { $ref: '#/components/requestBodies/ClaimTuple' }
      responses:
        '200': { $ref: '#/components/responses/ClaimedTuple' }
        default: { $ref: '#/components/responses/Error' }
  /spaces/{space}/wait-none:
    parameters: [{ $ref: '#/components/parameters/space' }]
    post:
      operationId: waitNone
      summary: Wait until no tuple matches, not even a claimed one
      description: Fails with `dead_letter` if a worker has given up on a matching tuple.
      requestBody: { $ref: '#/components/requestBodies/Find' }
      responses:
        '200': { $ref: '#/components/responses/Done' }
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
  /spaces/{space}/list-keys:
    parameters: [{ $ref: '#/components/parameters/space' }]
    post:
      operationId: listKeys
      summary: List the keys that have a value
      requestBody: { $ref: '#/components/requestBodies/KeyPrefix' }
      responses:
        '200': { $ref: '#/components/responses/Keys' }
        default: { $ref: '#/components/responses/Error' }
  /spaces/{space}/watch-keys:
    parameters: [{ $ref: '#/components/parameters/space' }]
    post:
      operationId: watchKeys
      summary: Stream the present values of the keys with a prefix, and then each change
      requestBody: { $ref: '#/components/requestBodies/KeyPrefix' }
      responses:
        '200': { $ref: '#/components/responses/KeyEvents' }
        default: { $ref: '#/components/responses/Error' }
  /spaces/{space}/locks:
    parameters: [{ $ref: '#/components/parameters/space' }]
    get:
      operationId: listLocks
      summary: List the held locks, permits and elections, with their holders
      responses:
        '200': { $ref: '#/components/responses/Locks' }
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
  /spaces/{space}/queues:
    parameters: [{ $ref: '#/components/parameters/space' }]
    get:
      operationId: listQueues
      summary: List the queues that have tasks or workers
      responses:
        '200': { $ref: '#/components/responses/Queues' }
        default: { $ref: '#/components/responses/Error' }
  /spaces/{space}/workers:
    parameters: [{ $ref: '#/components/parameters/space' }]
    get:
      operationId: listWorkers
      summary: List the workers of all queues
      responses:
        '200': { $ref: '#/components/responses/Workers' }
        default: { $ref: '#/components/responses/Error' }
  /spaces/{space}/queues/{queue}:
    parameters: [{ $ref: '#/components/parameters/space' }, { $ref: '#/components/parameters/queue' }]
    get:
      operationId: getQueue
      summary: Count the tasks and workers of a queue
      responses:
        '200': { $ref: '#/components/responses/Queue' }
        default: { $ref: '#/components/responses/Error' }
    delete:
      operationId: clear
      summary: Remove all tasks, whatever their state
      responses:
        '200': { $ref: '#/components/responses/Count' }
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
  /spaces/{space}/queues/{queue}/map:
    parameters: [{ $ref: '#/components/parameters/space' }, { $ref: '#/components/parameters/queue' }]
    post:
      operationId: map
      summary: Run a task for each input, and return the results in the same order
      description: A timeout or a closed connection cancels and removes the tasks.
      requestBody: { $ref: '#/components/requestBodies/Map' }
      responses:
        '200': { $ref: '#/components/responses/Mapped' }
        default: { $ref: '#/components/responses/Error' }
  /spaces/{space}/queues/{queue}/list:
    parameters: [{ $ref: '#/components/parameters/space' }, { $ref: '#/components/parameters/queue' }]
    post:
      operationId: listTasks
      summary: List the first tasks in a state
      requestBody: { $ref: '#/components/requestBodies/List' }
      responses:
        '200': { $ref: '#/components/responses/Tasks' }
        default: { $ref: '#/components/responses/Error' }
  /spaces/{space}/queues/{queue}/results:
    parameters: [{ $ref: '#/components/parameters/space' }, { $ref: '#/components/parameters/queue' }]
    post:
      operationId: results
      summary: Stream the finished tasks, which stay in the queue
      requestBody: { $ref: '#/components/requestBodies/Results' }
      responses:
        '200': { $ref: '#/components/responses/Finished' }
        default: { $ref: '#/components/responses/Error' }
  /spaces/{space}/queues/{queue}/retry:
    parameters: [{ $ref: '#/components/parameters/space' }, { $ref: '#/components/parameters/queue' }]
    post:
      operationId: retryFailed
      summary: Retry all failed tasks, but no cancelled ones
      responses:
        '200': { $ref: '#/components/responses/Count' }
        default: { $ref: '#/components/responses/Error' }
  /spaces/{space}/queues/{queue}/tasks/{id}:
    parameters: [{ $ref: '#/components/parameters/space' }, { $ref: '#/components/parameters/queue' }, { $ref: '#/components/parameters/id' }]
    get:
      operationId: getTask
      summary: Show a task
      responses:
        '200': { $ref: '#/components/responses/Task' }
        default: { $ref: '#/components/responses/Error' }
    delete:
      operationId: remove
      summary: Remove a task if it has finished
      responses:
        '200': { $ref: '#/components/responses/Changed' }
        default: { $ref: '#/components/responses/Error' }
  /spaces/{space}/queues/{queue}/tasks/{id}/wait:
    parameters: [{ $ref: '#/components/parameters/space' }, { $ref: '#/components/parameters/queue' }, { $ref: '#/components/parameters/id' }]
    post:
      operationId: wait
      summary: Wait for the result of a task, which stays in the queue
      description: Fails with `unfinished` after the timeout, with `task_failed` if the task has failed or is disputed, with `refused` for the checked task of another client, and with `no_such_task` if its result was evicted or removed, or if it was never pushed.
      requestBody: { $ref: '#/components/requestBodies/Wait' }
      responses:
        '200': { $ref: '#/components/responses/Result' }
        default: { $ref: '#/components/responses/Error' }
  /spaces/{space}/queues/{queue}/tasks/{id}/cancel:
    parameters: [{ $ref: '#/components/parameters/space' }, { $ref: '#/components/parameters/queue' }, { $ref: '#/components/parameters/id' }]
    post:
      operationId: cancel
      summary: Cancel a task, unless it has finished
      responses:
        '200': { $ref: '#/components/responses/Changed' }
        default: { $ref: '#/components/responses/Error' }
  /spaces/{space}/queues/{queue}/tasks/{id}/retry:
    parameters: [{ $ref: '#/components/parameters/space' }, { $ref: '#/components/parameters/queue' }, { $ref: '#/components/parameters/id' }]
    post:
      operationId: retry
      summary: Return a task to the queue with all its attempts, if it has failed or was cancelled
      responses:
        '200': { $ref: '#/components/responses/Changed' }
        default: { $ref: '#/components/responses/Error' }
  /spaces/{space}/queues/{queue}/claim:
    parameters: [{ $ref: '#/components/parameters/space' }, { $ref: '#/components/parameters/queue' }]
    post:
      operationId: claim
      summary: Claim a task, waiting for one
      description: End the claim with `deliver`, `fail`, `decline` or `release`. After a timeout or a closed connection, the task stays in the queue. A claim needs up to two round trips to the replicas, so the timeout must be longer than that.
      requestBody: { $ref: '#/components/requestBodies/Work' }
      responses:
        '200': { $ref: '#/components/responses/Claimed' }
        default: { $ref: '#/components/responses/Error' }
  /claims/{claim}/renew:
    parameters: [{ $ref: '#/components/parameters/claim' }]
    post:
      operationId: renew
      summary: Renew a claim
      description: Fails with `claim_lost` if the task was cancelled, reached its time limit, or returned to the queue, or if the tuple has returned to the space. Stop working on it then.
      requestBody: { $ref: '#/components/requestBodies/Renew' }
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
  /claims/{claim}/decline:
    parameters: [{ $ref: '#/components/parameters/claim' }]
    post:
      operationId: decline
      summary: Leave a task that this worker cannot run to other workers, without counting an attempt
      requestBody: { $ref: '#/components/requestBodies/Decline' }
      responses:
        '200': { $ref: '#/components/responses/Done' }
        default: { $ref: '#/components/responses/Error' }
  /claims/{claim}/release:
    parameters: [{ $ref: '#/components/parameters/claim' }]
    post:
      operationId: release
      summary: Return a task to the queue, or a tuple to the space
      description: A task counts no attempt. A tuple counts a delivery.
      requestBody: { $ref: '#/components/requestBodies/Release' }
      responses:
        '200': { $ref: '#/components/responses/Done' }
        default: { $ref: '#/components/responses/Error' }
  /claims/{claim}/commit:
    parameters: [{ $ref: '#/components/parameters/claim' }]
    post:
      operationId: commit
      summary: Replace a claimed tuple by new tuples, exactly once
      description: After an error other than `claim_lost`, you still have the claim.
      requestBody: { $ref: '#/components/requestBodies/Commit' }
      responses:
        '200': { $ref: '#/components/responses/Done' }
        default: { $ref: '#/components/responses/Error' }
  /claims/{claim}/put-back:
    parameters: [{ $ref: '#/components/parameters/claim' }]
    post:
      operationId: putBack
      summary: Return a claimed tuple to the space, without counting a delivery
      responses:
        '200': { $ref: '#/components/responses/Done' }
        default: { $ref: '#/components/responses/Error' }
  /claims/{claim}/give-up:
    parameters: [{ $ref: '#/components/parameters/claim' }]
    post:
      operationId: giveUp
      summary: Replace a claimed tuple by a dead letter
      requestBody: { $ref: '#/components/requestBodies/Decline' }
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
    id: { name: id, in: path, required: true, description: 'A task of this client, or `CLIENT%2FID` for that of another one.', schema: { type: string, minLength: 1 } }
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
    ClaimTuple:
      required: true
      content:
        application/json:
          schema:
            type: object
            additionalProperties: false
            required: [template]
            properties:
              template: { $ref: '#/components/schemas/Template' }
              lease: { $ref: '#/components/schemas/Lease' }
              ttl: { $ref: '#/components/schemas/Ttl' }
              timeout: { $ref: '#/components/schemas/Timeout' }
    Commit:
      required: true
      content:
        application/json:
          schema:
            type: object
            additionalProperties: false
            required: [tuples]
            properties:
              tuples: { type: array, maxItems: 256, items: { $ref: '#/components/schemas/Tuple' } }
    Release:
      content:
        application/json:
          schema:
            type: object
            additionalProperties: false
            properties:
              delay: { type: [number, 'null'], minimum: 0, maximum: 600, description: 'Only for a tuple: the seconds for which it stays hidden.' }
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
              id: { type: [string, 'null'], pattern: '^[A-Za-z0-9][A-Za-z0-9._:@+=,-]{0,199}$', description: 'While the queue has a task with this id, a push adds nothing.' }
              priority: { $ref: '#/components/schemas/Priority' }
              delay: { type: [number, 'null'], minimum: 0, maximum: 1000000000, description: 'Seconds until the task may start.' }
              after: { type: array, items: { type: string }, description: Ids of tasks of the same queue that must be done first. }
              attempts: { $ref: '#/components/schemas/Attempts' }
              backoff: { $ref: '#/components/schemas/Backoff' }
              time_limit: { $ref: '#/components/schemas/TimeLimit' }
              keep_results: { type: [number, 'null'], minimum: 0, maximum: 1000000000, description: 'Seconds for which the result stays. The default is 24 hours.' }
              workers: { $ref: '#/components/schemas/Workers' }
              attesters: { $ref: '#/components/schemas/Attesters' }
              agree: { $ref: '#/components/schemas/Agree' }
              deadline: { $ref: '#/components/schemas/Deadline' }
              timeout: { $ref: '#/components/schemas/Timeout' }
    Map:
      required: true
      content:
        application/json:
          schema:
            type: object
            additionalProperties: false
            required: [tasks]
            properties:
              tasks: { type: array, items: { $ref: '#/components/schemas/Field' } }
              attempts: { $ref: '#/components/schemas/Attempts' }
              backoff: { $ref: '#/components/schemas/Backoff' }
              time_limit: { $ref: '#/components/schemas/TimeLimit' }
              workers: { $ref: '#/components/schemas/Workers' }
              attesters: { $ref: '#/components/schemas/Attesters' }
              agree: { $ref: '#/components/schemas/Agree' }
              deadline: { $ref: '#/components/schemas/Deadline' }
              timeout: { $ref: '#/components/schemas/Timeout' }
    List:
      required: true
      content:
        application/json:
          schema:
            type: object
            additionalProperties: false
            required: [state]
            properties:
              state: { $ref: '#/components/schemas/State' }
              limit: { type: [integer, 'null'], minimum: 0, default: 100 }
    KeyPrefix:
      content:
        application/json:
          schema:
            type: object
            additionalProperties: false
            properties:
              prefix: { type: string, description: Only the names that begin with this text. }
    Results:
      content:
        application/json:
          schema:
            type: object
            additionalProperties: false
            properties:
              follow: { type: boolean, description: Also report the tasks that finish later. }
              trust: { type: [array, 'null'], items: { type: string }, description: 'Also report the tasks that these clients have pushed.' }
    Wait:
      content:
        application/json:
          schema:
            type: object
            additionalProperties: false
            properties:
              timeout: { $ref: '#/components/schemas/Timeout' }
    Work:
      content:
        application/json:
          schema:
            type: object
            additionalProperties: false
            properties:
              worker: { type: string, description: 'Any text that differs between workers. The queue can then tell a broken worker from the others.' }
              trust: { type: [array, 'null'], items: { type: string }, description: 'Claim only the tasks that these clients, or this one, have pushed. Each is a name or a public key.' }
              lease: { $ref: '#/components/schemas/Lease' }
              timeout: { $ref: '#/components/schemas/Timeout' }
    Renew:
      content:
        application/json:
          schema:
            type: object
            additionalProperties: false
            properties:
              report: { type: [string, 'null'], description: 'A text for people, such as the progress or the end of a log.' }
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
              retry: { type: boolean, default: true, description: 'With false, the task fails without a further attempt.' }
              retry_after: { type: number, minimum: 0, description: 'The seconds until the next attempt, instead of the back-off.' }
    Decline:
      required: true
      content:
        application/json:
          schema:
            type: object
            additionalProperties: false
            required: [reason]
            properties:
              reason: { type: string }
  responses:
    Done:
      description: The operation is done.
      content:
        application/json:
          schema:
            type: object
    Found:
      description: The tuple and its author. Both are null if nothing matched at one instant during the request. A tuple that was put back has no author.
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
      description: The number of tuples or tasks.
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
    KeyEvents:
      description: >-
        One JSON object on each line. `synced` follows the present values, and each recovery from missed events. `error` has the
        fields of an error, and ends the stream.
      content:
        application/x-ndjson:
          schema:
            type: object
            required: [event]
            properties:
              event: { enum: [set, deleted, synced, error] }
              name: { type: string }
              value: { $ref: '#/components/schemas/Field' }
              version: { type: integer }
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
    Spaces:
      description: The spaces that the client may read. Only operators see the bytes of other clients.
      content:
        application/json:
          schema:
            type: object
            required: [spaces]
            properties:
              spaces:
                type: array
                items:
                  type: object
                  required: [name, tuples, keys, bytes, clients]
                  properties:
                    name: { type: string }
                    tuples: { type: integer }
                    keys: { type: integer }
                    bytes: { type: integer }
                    clients: { type: array, items: { type: object, required: [client, bytes], properties: { client: { $ref: '#/components/schemas/Author' }, bytes: { type: integer } } } }
    Keys:
      description: The keys, sorted by name.
      content:
        application/json:
          schema:
            type: object
            required: [keys]
            properties:
              keys:
                type: array
                items:
                  type: object
                  required: [name, version, author]
                  properties:
                    name: { type: string }
                    version: { type: integer }
                    author: { anyOf: [{ $ref: '#/components/schemas/Author' }, { type: 'null' }] }
    Locks:
      description: One item for each holder.
      content:
        application/json:
          schema:
            type: object
            required: [locks]
            properties:
              locks:
                type: array
                items:
                  type: object
                  required: [name, kind, holder]
                  properties:
                    name: { type: string }
                    kind: { enum: [exclusive, shared, semaphore, election] }
                    holder: { $ref: '#/components/schemas/Author' }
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
    Queues:
      description: The queues, sorted by name.
      content:
        application/json:
          schema:
            type: object
            required: [queues]
            properties:
              queues: { type: array, items: { $ref: '#/components/schemas/Queue' } }
    Queue:
      description: The numbers of the queue.
      content:
        application/json:
          schema: { $ref: '#/components/schemas/Queue' }
    Workers:
      description: The workers, as they describe themselves.
      content:
        application/json:
          schema:
            type: object
            required: [workers]
            properties:
              workers: { type: array, items: { $ref: '#/components/schemas/Worker' } }
    Pushed:
      description: The id of the task, and whether this push has added it.
      content:
        application/json:
          schema:
            type: object
            required: [id, is_new]
            properties:
              id: { type: string }
              is_new: { type: boolean }
    Mapped:
      description: The outcome of each input.
      content:
        application/json:
          schema:
            type: object
            required: [results]
            properties:
              results: { type: array, items: { $ref: '#/components/schemas/Outcome' } }
    Tasks:
      description: Waiting and scheduled tasks in the order in which they will run, and finished ones from the oldest.
      content:
        application/json:
          schema:
            type: object
            required: [tasks]
            properties:
              tasks: { type: array, items: { $ref: '#/components/schemas/Task' } }
    Task:
      description: What is known about the task.
      content:
        application/json:
          schema: { $ref: '#/components/schemas/Task' }
    Finished:
      description: One JSON object on each line, beginning with `started`. The event `error` has the fields of an error, and ends the stream unless it concerns only one task.
      content:
        application/x-ndjson:
          schema:
            type: object
            required: [event]
            properties:
              event: { enum: [started, done, failed, error] }
              id: { type: string }
              task: { $ref: '#/components/schemas/Field' }
              result: { $ref: '#/components/schemas/Field' }
              error: { type: string }
              reason: { $ref: '#/components/schemas/Reason' }
              verdict: { $ref: '#/components/schemas/Verdict' }
    Result:
      description: The result of the task.
      content:
        application/json:
          schema:
            type: object
            required: [result]
            properties:
              result: { $ref: '#/components/schemas/Field' }
              verdict: { $ref: '#/components/schemas/Verdict' }
    Changed:
      description: Whether the state of the task allowed the change.
      content:
        application/json:
          schema:
            type: object
            required: [changed]
            properties:
              changed: { type: boolean }
    Claimed:
      description: A claimed task. Attempts are counted from 1. An idempotency key needs both the submitter and the id.
      content:
        application/json:
          schema:
            type: object
            required: [id, submitter, task, attempt, claim]
            properties:
              id: { type: string }
              submitter: { $ref: '#/components/schemas/Author' }
              task: { $ref: '#/components/schemas/Field' }
              attempt: { type: integer }
              claim: { type: string }
              directory: { type: string, description: 'Only for a task with files: its directory on the host of bts serve.' }
    ClaimedTuple:
      description: A claimed tuple. Deliveries are counted from 1.
      content:
        application/json:
          schema:
            type: object
            required: [tuple, author, deliveries, claim]
            properties:
              tuple: { $ref: '#/components/schemas/Tuple' }
              author: { anyOf: [{ $ref: '#/components/schemas/Author' }, { type: 'null' }] }
              deliveries: { type: integer }
              claim: { type: string }
    Error:
      description: >-
        The kinds and their statuses are invalid 400, unauthorized 401, refused 403, no_such_path 404, no_such_task 404,
        wrong_method 405, conflict 409, claim_lost 410, too_large 413, unreadable 422, task_failed 424, dead_letter 424,
        failed 500, no_quorum 503, stopping 503, timeout 504, unfinished 504.
      content:
        application/json:
          schema:
            type: object
            required: [kind, message, may_take_effect]
            properties:
              kind:
                enum: [invalid, unauthorized, refused, no_such_path, no_such_task, wrong_method, conflict, claim_lost,
                       too_large, unreadable, task_failed, dead_letter, failed, no_quorum, stopping, timeout, unfinished]
              message: { type: string }
              may_take_effect: { type: boolean, description: Whether the operation may have taken effect or may still do so. }
              reason: { $ref: '#/components/schemas/Reason' }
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
      description: A field matches an equal field, a type matches any field of that type, a prefix matches the strings that begin with it, and null matches anything.
      type: array
      items:
        anyOf:
          - $ref: '#/components/schemas/Field'
          - type: 'null'
          - { type: object, additionalProperties: false, required: [type], properties: { type: { enum: [int, uint, float, bool, string, bytes] } } }
          - { type: object, additionalProperties: false, required: [prefix], properties: { prefix: { type: string } } }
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
    State: { enum: [blocked, scheduled, waiting, running, done, failed, cancelled] }
    Reason:
      description: Why a task has no result.
      enum: [attempts, time_limit, gave_up, lost_claims, dependency, declined, disputed, cancelled, invalid, removed]
    Priority: { enum: [low, normal, high] }
    Queue:
      description: The numbers of workers, and of tasks in each state.
      type: object
      required: [name, workers, blocked, scheduled, waiting, running, done, failed, cancelled, dropped, jobs]
      properties:
        name: { type: string }
        workers: { type: integer }
        blocked: { type: integer }
        scheduled: { type: integer }
        waiting: { type: integer }
        running: { type: integer }
        done: { type: integer }
        failed: { type: integer }
        cancelled: { type: integer }
        dropped: { type: integer, description: 'About how many results workers recently evicted to free quota.' }
        jobs: { type: array, items: { type: object, required: [name] }, description: 'The name of each job, with its numbers of tasks in each state.' }
        hint: { type: [string, 'null'], description: 'Names a similar queue, if this name may be mistyped.' }
    Worker:
      description: A worker, with its numbers of finished inputs and of failed attempts.
      type: object
      required: [queue, name, host, slots, finished, failed]
      properties:
        queue: { type: string }
        name: { type: string }
        host: { type: string }
        slots: { type: integer }
        memory: { type: integer, description: The bytes of memory that the worker offers to its tasks. }
        finished: { type: integer }
        failed: { type: integer }
        is_failing: { type: boolean, description: Whether its last three attempts have failed. }
        full_for: { type: array, items: { type: string }, description: 'The submitters whose tasks the worker leaves waiting because its quota is full.' }
        group: { type: object, description: 'Present if the worker runs only the tasks of one map, job or executor.' }
    Outcome:
      description: A `result`, or the last `error` of a failed task.
      type: object
      properties:
        result: { $ref: '#/components/schemas/Field' }
        error: { type: string }
        reason: { $ref: '#/components/schemas/Reason' }
        verdict: { $ref: '#/components/schemas/Verdict' }
    Task:
      description: Times are Unix seconds, by the clocks of the submitter and the workers.
      type: object
      required: [id, state, priority, task, inputs, submitter, attempts, lost_claims, worker, author, pushed, due, duration, errors, report, after]
      properties:
        id: { type: string }
        state: { $ref: '#/components/schemas/State' }
        reason: { anyOf: [{ $ref: '#/components/schemas/Reason' }, { type: 'null' }] }
        priority: { $ref: '#/components/schemas/Priority' }
        job: { type: [string, 'null'] }
        task: { anyOf: [{ $ref: '#/components/schemas/Field' }, { type: 'null' }], description: 'The input, unless it is large.' }
        inputs: { type: integer, description: 'More than 1 for a batch of `map`.' }
        submitter: { $ref: '#/components/schemas/Author' }
        attempts: { type: integer }
        lost_claims: { type: integer, description: How often a worker stopped responding. }
        worker: { type: [string, 'null'], description: 'The name that the latest worker gave itself. Nobody has verified it.' }
        workers: { type: [array, 'null'], items: { $ref: '#/components/schemas/Author' }, description: 'The only clients that may change the task.' }
        author: { anyOf: [{ $ref: '#/components/schemas/Author' }, { type: 'null' }], description: 'The client that has claimed, finished or cancelled the task.' }
        pushed: { type: number }
        due: { type: [number, 'null'] }
        duration: { type: [number, 'null'], description: Seconds of the latest attempt. }
        errors: { type: array, items: { type: string }, description: 'The errors of the last ten attempts, the latest last.' }
        report: { type: string }
        after: { type: array, items: { type: string }, description: 'The dependencies of a blocked task that are not known to be done, unless it has dozens.' }
        verdict: { anyOf: [{ $ref: '#/components/schemas/Verdict' }, { type: 'null' }] }
    Workers:
      description: Only these clients, and this one, may run, cancel or remove the task. Each is a name or a public key.
      type: [array, 'null']
      items: { type: string }
    Attesters:
      description: Makes a checked task, which each of these clients runs. Each is a name or a public key.
      type: [array, 'null']
      minItems: 1
      maxItems: 32
      items: { type: string }
    Agree:
      description: How many of the `attesters` must deliver equal results. The default and the minimum is a majority.
      type: [integer, 'null']
      minimum: 1
      maximum: 32
    Deadline:
      description: Seconds after which a checked task without agreement is disputed. The default is a week.
      type: [number, 'null']
      minimum: 0.1
      maximum: 1000000000
    Verdict:
      description: The answers to a checked task. Only its submitter sees who agrees, the hashes, and the receipt.
      type: object
      required: [agree, deadline, is_disputed, votes, receipt]
      properties:
        agree: { type: integer }
        deadline: { type: integer, description: Unix seconds. }
        is_disputed: { type: boolean }
        receipt: { type: [object, 'null'], description: 'A DSSE envelope for `bts receipt verify`, if the task has succeeded.' }
        votes:
          type: array
          items:
            type: object
            required: [key, name, stance, sha256, error]
            properties:
              key: { type: string }
              name: { type: string }
              stance: { enum: [agreed, differed, answered, failed, working, silent] }
              state: { anyOf: [{ $ref: '#/components/schemas/State' }, { type: 'null' }], description: 'The state of the run of an attester that has not answered.' }
              sha256: { type: [string, 'null'] }
              files: { type: object, additionalProperties: { type: string }, description: 'The SHA-256 hash of each returned file.' }
              error: { type: [string, 'null'] }
    Attempts:
      description: How often the task may fail. The default is 3.
      type: [integer, 'null']
      minimum: 1
      maximum: 4294967295
    Backoff:
      description: Seconds between the first two attempts. The default is 3. The delay doubles with each further failure.
      type: [number, 'null']
      minimum: 0
      maximum: 1000000000
    TimeLimit:
      description: Seconds after which an attempt fails.
      type: [number, 'null']
      minimum: 0.1
      maximum: 1000000000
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
      description: Seconds until the claim is lost, unless the caller renews it. The default is 60.
      type: [number, 'null']
      minimum: 0.1
      maximum: 1000000000
