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
      description: If the caller disconnects before the response is sent, the tuple stays or is put back. If `bts serve` cannot put it back, it saves the tuple in a file. The tuple is lost if the caller never reads the response, or if `bts serve` is killed.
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
      summary: Remove this client's tasks, whatever their state
      requestBody: { $ref: '#/components/requestBodies/Clear' }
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
  # schemas.rs generates the rest of this file.
  requestBodies:
    Out:
      required: true
      content: {"application/json":{"schema":{"$ref":"#/components/schemas/Out"}}}
    Find:
      required: true
      content: {"application/json":{"schema":{"$ref":"#/components/schemas/Find"}}}
    Swap:
      required: true
      content: {"application/json":{"schema":{"$ref":"#/components/schemas/Swap"}}}
    Watch:
      required: true
      content: {"application/json":{"schema":{"$ref":"#/components/schemas/Watch"}}}
    ClaimTuple:
      required: true
      content: {"application/json":{"schema":{"$ref":"#/components/schemas/ClaimTuple"}}}
    Commit:
      required: true
      content: {"application/json":{"schema":{"$ref":"#/components/schemas/Commit"}}}
    Set:
      required: true
      content: {"application/json":{"schema":{"$ref":"#/components/schemas/Set"}}}
    KeyPrefix:
      required: false
      content: {"application/json":{"schema":{"$ref":"#/components/schemas/KeyPrefix"}}}
    Push:
      required: true
      content: {"application/json":{"schema":{"$ref":"#/components/schemas/Push"}}}
    Map:
      required: true
      content: {"application/json":{"schema":{"$ref":"#/components/schemas/Map"}}}
    Clear:
      required: false
      content: {"application/json":{"schema":{"$ref":"#/components/schemas/Clear"}}}
    Wait:
      required: false
      content: {"application/json":{"schema":{"$ref":"#/components/schemas/Wait"}}}
    List:
      required: true
      content: {"application/json":{"schema":{"$ref":"#/components/schemas/List"}}}
    Results:
      required: false
      content: {"application/json":{"schema":{"$ref":"#/components/schemas/Results"}}}
    Work:
      required: false
      content: {"application/json":{"schema":{"$ref":"#/components/schemas/Work"}}}
    Renew:
      required: false
      content: {"application/json":{"schema":{"$ref":"#/components/schemas/Renew"}}}
    Release:
      required: false
      content: {"application/json":{"schema":{"$ref":"#/components/schemas/Release"}}}
    Deliver:
      required: true
      content: {"application/json":{"schema":{"$ref":"#/components/schemas/Deliver"}}}
    Fail:
      required: true
      content: {"application/json":{"schema":{"$ref":"#/components/schemas/Fail"}}}
    Decline:
      required: true
      content: {"application/json":{"schema":{"$ref":"#/components/schemas/Decline"}}}
  responses:
    Done:
      description: "The operation is done."
      content: {"application/json":{"schema":{"$ref":"#/components/schemas/Done"}}}
    Found:
      description: "The tuple and its author. Both are null if nothing matched at one instant during the request. A tuple that was put back has no author."
      content: {"application/json":{"schema":{"$ref":"#/components/schemas/Found"}}}
    All:
      description: "The matching tuples, in no order."
      content: {"application/json":{"schema":{"$ref":"#/components/schemas/All"}}}
    Count:
      description: "The number of tuples or tasks."
      content: {"application/json":{"schema":{"$ref":"#/components/schemas/Count"}}}
    Key:
      description: "The value and its author, or nulls. A key that was never set has version 0."
      content: {"application/json":{"schema":{"$ref":"#/components/schemas/Key"}}}
    Spaces:
      description: "The spaces that the client may read. Only operators see the bytes of other clients."
      content: {"application/json":{"schema":{"$ref":"#/components/schemas/Spaces"}}}
    Keys:
      description: "The keys, sorted by name."
      content: {"application/json":{"schema":{"$ref":"#/components/schemas/Keys"}}}
    Locks:
      description: "One item for each holder."
      content: {"application/json":{"schema":{"$ref":"#/components/schemas/Locks"}}}
    Version:
      description: "The new version."
      content: {"application/json":{"schema":{"$ref":"#/components/schemas/Version"}}}
    Deleted:
      description: "Whether the key had a value."
      content: {"application/json":{"schema":{"$ref":"#/components/schemas/Deleted"}}}
    Queues:
      description: "The queues, sorted by name."
      content: {"application/json":{"schema":{"$ref":"#/components/schemas/Queues"}}}
    Workers:
      description: "The workers, as they describe themselves."
      content: {"application/json":{"schema":{"$ref":"#/components/schemas/Workers"}}}
    Pushed:
      description: "The id of the task, and whether this push has added it."
      content: {"application/json":{"schema":{"$ref":"#/components/schemas/Pushed"}}}
    Mapped:
      description: "The outcome of each input."
      content: {"application/json":{"schema":{"$ref":"#/components/schemas/Mapped"}}}
    Tasks:
      description: "Waiting and scheduled tasks in the order in which they will run, and finished ones from the oldest."
      content: {"application/json":{"schema":{"$ref":"#/components/schemas/Tasks"}}}
    Changed:
      description: "Whether the state of the task allowed the change."
      content: {"application/json":{"schema":{"$ref":"#/components/schemas/Changed"}}}
    Claimed:
      description: "A claimed task. Attempts are counted from 1. An idempotency key needs both the submitter and the id."
      content: {"application/json":{"schema":{"$ref":"#/components/schemas/Claimed"}}}
    ClaimedTuple:
      description: "A claimed tuple. Deliveries are counted from 1."
      content: {"application/json":{"schema":{"$ref":"#/components/schemas/ClaimedTuple"}}}
    Events:
      description: "One JSON object on each line, beginning with `started`. `missed` means that events may be missing. `error` ends the stream unless its kind is `unreadable`."
      content: {"application/x-ndjson":{"schema":{"$ref":"#/components/schemas/Events"}}}
    KeyEvents:
      description: "One JSON object on each line. `synced` follows the present values, and each recovery from missed events. `error` ends the stream."
      content: {"application/x-ndjson":{"schema":{"$ref":"#/components/schemas/KeyEvents"}}}
    Finished:
      description: "One JSON object on each line, beginning with `started`. `error` ends the stream unless it concerns only one task."
      content: {"application/x-ndjson":{"schema":{"$ref":"#/components/schemas/Finished"}}}
    Queue:
      description: "The numbers of the queue."
      content: {"application/json":{"schema":{"$ref":"#/components/schemas/OneQueue"}}}
    Task:
      description: "Times are Unix seconds, by the clocks of the submitter and the workers."
      content: {"application/json":{"schema":{"$ref":"#/components/schemas/Task"}}}
    Result:
      description: "A `result`, or the last `error` of a failed task."
      content: {"application/json":{"schema":{"$ref":"#/components/schemas/Outcome"}}}
    Error:
      description: "The kinds and their statuses are invalid 400, unauthorized 401, refused 403, no_such_path 404, no_such_task 404, wrong_method 405, conflict 409, claim_lost 410, too_large 413, unreadable 422, task_failed 424, dead_letter 424, failed 500, no_quorum 503, stopping 503, timeout 504, unfinished 504."
      content: {"application/json":{"schema":{"$ref":"#/components/schemas/Problem"}}}
  schemas:
    All:
      type: "object"
      properties:
        tuples: {"type":"array","items":{"$ref":"#/components/schemas/Found"}}
      required: ["tuples"]
      description: "The matching tuples, in no order."
    Author:
      type: "object"
      properties:
        name: {"type":["string","null"]}
        key: {"type":"string"}
      required: ["name","key"]
      description: "The client that signed the data, with its name in the cluster file and its public key."
    Changed:
      type: "object"
      properties:
        changed: {"type":"boolean"}
      required: ["changed"]
      description: "Whether the state of the task allowed the change."
    ClaimTuple:
      type: "object"
      additionalProperties: false
      properties:
        template: {"$ref":"#/components/schemas/Template"}
        lease: {"title":"Seconds","type":["number","null"],"minimum":0.1,"maximum":1000000000.0,"description":"The time until the claim is lost, unless the caller renews it. The default is 60."}
        ttl: {"title":"Seconds","type":["number","null"],"minimum":0.1,"maximum":1000000000.0,"description":"The time until the tuples of the commit expire."}
        readers: {"type":["array","null"],"items":{"type":"string"},"description":"Allow only these clients and this client to read what is written, or `all`. Each client is a name, a public key or, in the shell, a certificate file. A key has no such list [default: the list of what is replaced, or else all]"}
        takers: {"type":["array","null"],"items":{"type":"string"},"description":"Allow only these clients and this client to take or replace what is written, or `all` [default: the list of what is replaced, or else all]"}
        timeout: {"title":"Seconds","type":["number","null"],"minimum":0.1,"maximum":1000000000.0,"description":"Includes the wait for a match, which is unlimited by default."}
      required: ["template"]
    Claimed:
      type: "object"
      properties:
        id: {"type":"string"}
        submitter: {"$ref":"#/components/schemas/Author"}
        task: {"$ref":"#/components/schemas/Field"}
        attempt: {"type":"integer","minimum":0}
        directory: {"type":["string","null"],"description":"Only for a task with files: its directory on the host of `bts serve`."}
        claim: {"type":"string"}
      required: ["id","submitter","task","attempt","claim"]
      description: "A claimed task. Attempts are counted from 1. An idempotency key needs both the submitter and the id."
    ClaimedTuple:
      type: "object"
      properties:
        tuple: {"type":["array","null"],"items":{"$ref":"#/components/schemas/Field"}}
        author: {"anyOf":[{"$ref":"#/components/schemas/Author"},{"type":"null"}]}
        deliveries: {"type":"integer","minimum":0}
        claim: {"type":"string"}
      required: ["tuple","author","deliveries","claim"]
      description: "A claimed tuple. Deliveries are counted from 1."
    Clear:
      type: "object"
      additionalProperties: false
      properties:
        all: {"type":"boolean","description":"Also remove the tasks and the unread results of other clients.","default":false}
    Commit:
      type: "object"
      additionalProperties: false
      properties:
        tuples: {"type":"array","items":{"$ref":"#/components/schemas/Tuple"},"maxItems":256}
      required: ["tuples"]
    Count:
      type: "object"
      properties:
        count: {"type":"integer","minimum":0}
      required: ["count"]
      description: "The number of tuples or tasks."
    Decline:
      type: "object"
      additionalProperties: false
      properties:
        reason: {"type":"string"}
      required: ["reason"]
    Deleted:
      type: "object"
      properties:
        deleted: {"type":"boolean"}
      required: ["deleted"]
      description: "Whether the key had a value."
    Deliver:
      type: "object"
      additionalProperties: false
      properties:
        result: {"$ref":"#/components/schemas/Field"}
      required: ["result"]
    Done:
      type: "object"
      description: "The operation is done."
    Events:
      oneOf: [{"type":"object","properties":{"event":{"type":"string","const":"started"}},"required":["event"]},{"$ref":"#/components/schemas/Found","type":"object","properties":{"event":{"type":"string","const":"written"}},"required":["event"]},{"$ref":"#/components/schemas/Found","type":"object","properties":{"event":{"type":"string","const":"taken"}},"required":["event"]},{"type":"object","properties":{"event":{"type":"string","const":"missed"}},"required":["event"]},{"$ref":"#/components/schemas/Problem","type":"object","properties":{"event":{"type":"string","const":"error"}},"required":["event"]}]
      description: "One JSON object on each line, beginning with `started`. `missed` means that events may be missing. `error` ends the stream unless its kind is `unreadable`."
    Fail:
      type: "object"
      additionalProperties: false
      properties:
        error: {"type":"string"}
        retry: {"type":["boolean","null"],"description":"With false, the task fails without a further attempt."}
        retry_after: {"title":"Seconds","type":["number","null"],"minimum":0.0,"maximum":1000000000.0,"description":"The time until the next attempt, instead of the back-off."}
      required: ["error"]
    Field:
      description: "Text, an integer (17), a float (17.0), a boolean, bytes in hexadecimal, or the float inf, -inf or nan."
      anyOf: [{"type":["string","number","boolean"]},{"type":"object","additionalProperties":false,"required":["bytes"],"properties":{"bytes":{"type":"string","pattern":"^([0-9a-fA-F]{2})*$"}}},{"type":"object","additionalProperties":false,"required":["float"],"properties":{"float":{"type":"string"}}}]
    Find:
      type: "object"
      additionalProperties: false
      properties:
        template: {"$ref":"#/components/schemas/Template"}
        timeout: {"title":"Seconds","type":["number","null"],"minimum":0.1,"maximum":1000000000.0,"description":"Includes the wait for a match, which is unlimited by default."}
      required: ["template"]
    Finished:
      oneOf: [{"type":"object","properties":{"event":{"type":"string","const":"started"}},"required":["event"]},{"$ref":"#/components/schemas/FinishedTask","type":"object","properties":{"event":{"type":"string","const":"done"}},"required":["event"]},{"$ref":"#/components/schemas/FinishedTask","type":"object","properties":{"event":{"type":"string","const":"failed"}},"required":["event"]},{"$ref":"#/components/schemas/Problem","type":"object","properties":{"event":{"type":"string","const":"error"}},"required":["event"]}]
      description: "One JSON object on each line, beginning with `started`. `error` ends the stream unless it concerns only one task."
    FinishedTask:
      type: "object"
      properties:
        error: {"type":["string","null"]}
        reason: {"anyOf":[{"$ref":"#/components/schemas/Reason"},{"type":"null"}]}
        result: {"anyOf":[{"$ref":"#/components/schemas/Field"},{"type":"null"}]}
        output: {"anyOf":[{"$ref":"#/components/schemas/Field"},{"type":"null"}],"description":"The partial output of a failed task."}
        verdict: {"anyOf":[{"$ref":"#/components/schemas/Verdict"},{"type":"null"}]}
        id: {"type":"string"}
        task: {"$ref":"#/components/schemas/Field"}
      description: "A `result`, or the last `error` of a failed task."
      required: ["id","task"]
    Found:
      type: "object"
      properties:
        tuple: {"type":["array","null"],"items":{"$ref":"#/components/schemas/Field"}}
        author: {"anyOf":[{"$ref":"#/components/schemas/Author"},{"type":"null"}]}
      required: ["tuple","author"]
      description: "The tuple and its author. Both are null if nothing matched at one instant during the request. A tuple that was put back has no author."
    Job:
      type: "object"
      properties:
        name: {"type":"string","description":"The name of another submitter's job begins with `CLIENT/`."}
        blocked: {"type":"integer","minimum":0}
        scheduled: {"type":"integer","minimum":0}
        waiting: {"type":"integer","minimum":0}
        running: {"type":"integer","minimum":0}
        done: {"type":"integer","minimum":0}
        failed: {"type":"integer","minimum":0}
        cancelled: {"type":"integer","minimum":0}
      required: ["name","blocked","scheduled","waiting","running","done","failed","cancelled"]
      description: "The numbers of a job's tasks in each state."
    Key:
      type: "object"
      properties:
        value: {"anyOf":[{"$ref":"#/components/schemas/Field"},{"type":"null"}]}
        version: {"type":"integer","minimum":0}
        author: {"anyOf":[{"$ref":"#/components/schemas/Author"},{"type":"null"}]}
      required: ["value","version","author"]
      description: "The value and its author, or nulls. A key that was never set has version 0."
    KeyEvent:
      oneOf: [{"type":"object","properties":{"event":{"type":"string","const":"set"},"name":{"type":"string"},"value":{"$ref":"#/components/schemas/Field"},"version":{"type":"integer","minimum":0},"author":{"anyOf":[{"$ref":"#/components/schemas/Author"},{"type":"null"}]}},"required":["event","name","value","version","author"]},{"type":"object","properties":{"event":{"type":"string","const":"deleted"},"name":{"type":"string"}},"required":["event","name"]},{"type":"object","properties":{"event":{"type":"string","const":"synced"}},"required":["event"]}]
    KeyEvents:
      anyOf: [{"$ref":"#/components/schemas/Problem","type":"object","properties":{"event":{"type":"string","const":"error"}},"required":["event"]},{"$ref":"#/components/schemas/KeyEvent"}]
      description: "One JSON object on each line. `synced` follows the present values, and each recovery from missed events. `error` ends the stream."
    KeyName:
      type: "object"
      properties:
        name: {"type":"string"}
        version: {"type":"integer","minimum":0}
        author: {"anyOf":[{"$ref":"#/components/schemas/Author"},{"type":"null"}]}
      required: ["name","version","author"]
    KeyPrefix:
      type: "object"
      additionalProperties: false
      properties:
        prefix: {"type":"string","description":"Only the names that begin with this text.","default":""}
    Keys:
      type: "object"
      properties:
        keys: {"type":"array","items":{"$ref":"#/components/schemas/KeyName"}}
      required: ["keys"]
      description: "The keys, sorted by name."
    Kind:
      type: "string"
      enum: ["invalid","unauthorized","refused","no_such_path","no_such_task","wrong_method","conflict","claim_lost","too_large","unreadable","task_failed","dead_letter","failed","no_quorum","stopping","timeout","unfinished"]
    List:
      type: "object"
      additionalProperties: false
      properties:
        state: {"$ref":"#/components/schemas/State"}
        limit: {"type":["integer","null"],"description":"The default is 100.","minimum":0}
      required: ["state"]
    Lock:
      type: "object"
      properties:
        name: {"type":"string"}
        kind: {"type":"string","description":"`exclusive`, `shared`, `semaphore` or `election`."}
        holder: {"$ref":"#/components/schemas/Author"}
      required: ["name","kind","holder"]
    Locks:
      type: "object"
      properties:
        locks: {"type":"array","items":{"$ref":"#/components/schemas/Lock"}}
      required: ["locks"]
      description: "One item for each holder."
    Map:
      type: "object"
      additionalProperties: false
      properties:
        tasks: {"type":"array","items":{"$ref":"#/components/schemas/Field"},"maxItems":1000000}
        attempts: {"type":["integer","null"],"description":"Number of attempts, including the first [default: 3]","minimum":1}
        backoff: {"title":"Seconds","type":["number","null"],"minimum":0.0,"maximum":1000000000.0,"description":"Delay after the first failed attempt. It doubles after each further failure [default: 3]"}
        time_limit: {"title":"Seconds","type":["number","null"],"minimum":0.1,"maximum":1000000000.0,"description":"Time after which an attempt is stopped, and counts as failed [default: none]"}
        cores: {"type":["integer","null"],"description":"Number of worker slots that each task occupies [default: 1]","minimum":1}
        memory: {"type":["integer","null"],"description":"Bytes that each task requires. Workers do not enforce this","minimum":0}
        workers: {"type":["array","null"],"items":{"type":"string"},"description":"Allow only these clients and this client to run, cancel or remove the tasks. Every reader verifies their signatures. Each client is a name, a public key or, in the shell, a certificate file [default: all clients]"}
        readers: {"type":["array","null"],"items":{"type":"string"},"description":"Allow these clients, or `all`, to read the tasks, besides this client and the named workers or attesters [default: all if the tasks name none of these, and otherwise nobody else]"}
        attesters: {"type":["array","null"],"items":{"type":"string"},"description":"Run each task on each of these clients, and compare the results. Each attester is a name, a public key or, in the shell, a certificate file","minItems":1,"maxItems":32}
        agree: {"type":["integer","null"],"maximum":32,"minimum":1,"description":"Number of attesters that must deliver identical bytes [default and minimum: a majority]"}
        deadline: {"title":"Seconds","type":["number","null"],"minimum":0.1,"maximum":1000000000.0,"description":"Time after which a task without agreement is disputed [default: 604800, a week]"}
        timeout: {"title":"Seconds","type":["number","null"],"minimum":0.1,"maximum":1000000000.0,"description":"Includes the wait for the results, which is unlimited by default."}
      required: ["tasks"]
    Mapped:
      type: "object"
      properties:
        results: {"type":"array","items":{"$ref":"#/components/schemas/Outcome"}}
      required: ["results"]
      description: "The outcome of each input."
    OneQueue:
      type: "object"
      properties:
        name: {"type":"string"}
        blocked: {"type":"integer","minimum":0}
        scheduled: {"type":"integer","minimum":0}
        waiting: {"type":"integer","minimum":0}
        running: {"type":"integer","minimum":0}
        done: {"type":"integer","minimum":0}
        failed: {"type":"integer","minimum":0}
        cancelled: {"type":"integer","minimum":0}
        workers: {"type":"integer","minimum":0}
        jobs: {"type":"array","items":{"$ref":"#/components/schemas/Job"}}
        hint: {"type":["string","null"],"description":"Names a similar queue, if this name may be mistyped."}
      required: ["name","blocked","scheduled","waiting","running","done","failed","cancelled","workers","jobs","hint"]
      description: "The numbers of the queue."
    Out:
      type: "object"
      additionalProperties: false
      properties:
        tuple: {"$ref":"#/components/schemas/Tuple"}
        ttl: {"title":"Seconds","type":["number","null"],"minimum":0.1,"maximum":1000000000.0,"description":"The time until the tuple expires."}
        readers: {"type":["array","null"],"items":{"type":"string"},"description":"Allow only these clients and this client to read what is written, or `all`. Each client is a name, a public key or, in the shell, a certificate file. A key has no such list [default: the list of what is replaced, or else all]"}
        takers: {"type":["array","null"],"items":{"type":"string"},"description":"Allow only these clients and this client to take or replace what is written, or `all` [default: the list of what is replaced, or else all]"}
        timeout: {"title":"Seconds","type":["number","null"],"minimum":0.1,"maximum":1000000000.0}
      required: ["tuple"]
    Outcome:
      type: "object"
      properties:
        error: {"type":["string","null"]}
        reason: {"anyOf":[{"$ref":"#/components/schemas/Reason"},{"type":"null"}]}
        result: {"anyOf":[{"$ref":"#/components/schemas/Field"},{"type":"null"}]}
        output: {"anyOf":[{"$ref":"#/components/schemas/Field"},{"type":"null"}],"description":"The partial output of a failed task."}
        verdict: {"anyOf":[{"$ref":"#/components/schemas/Verdict"},{"type":"null"}]}
      description: "A `result`, or the last `error` of a failed task."
    Priority:
      description: "How urgent a task is. Workers start tasks of higher priority first."
      enum: ["low","normal","high"]
    Problem:
      type: "object"
      properties:
        kind: {"$ref":"#/components/schemas/Kind"}
        message: {"type":"string"}
        may_take_effect: {"type":"boolean","description":"Whether the operation may have taken effect or may still do so."}
        reason: {"anyOf":[{"$ref":"#/components/schemas/Reason"},{"type":"null"}],"description":"Why a task has failed."}
      required: ["kind","message","may_take_effect"]
      description: "The kinds and their statuses are invalid 400, unauthorized 401, refused 403, no_such_path 404, no_such_task 404, wrong_method 405, conflict 409, claim_lost 410, too_large 413, unreadable 422, task_failed 424, dead_letter 424, failed 500, no_quorum 503, stopping 503, timeout 504, unfinished 504."
    Push:
      type: "object"
      additionalProperties: false
      properties:
        task: {"$ref":"#/components/schemas/Field"}
        id: {"type":["string","null"],"description":"The task id, which acts as an idempotency key: while this client has a task with this id, even a finished task, the push adds nothing. An id names one task","pattern":"^[A-Za-z0-9][A-Za-z0-9._:@+=,-]{0,199}$"}
        delay: {"title":"Seconds","type":["number","null"],"minimum":0.0,"maximum":1000000000.0,"description":"Delay the start of the tasks by this time"}
        priority: {"$ref":"#/components/schemas/Priority","description":"Workers take tasks by priority, and then roughly the oldest first","default":"normal"}
        after: {"type":"array","items":{"type":"string"},"description":"The dependencies in the same queue: the tasks wait until these tasks are done, and fail if one fails. In the shell, repeat the option","default":[]}
        attempts: {"type":["integer","null"],"description":"Number of attempts, including the first [default: 3]","minimum":1}
        backoff: {"title":"Seconds","type":["number","null"],"minimum":0.0,"maximum":1000000000.0,"description":"Delay after the first failed attempt. It doubles after each further failure [default: 3]"}
        time_limit: {"title":"Seconds","type":["number","null"],"minimum":0.1,"maximum":1000000000.0,"description":"Time after which an attempt is stopped, and counts as failed [default: none]"}
        keep_results: {"title":"Seconds","type":["number","null"],"minimum":0.0,"maximum":1000000000.0,"description":"Retention time of finished tasks, whether or not they are read. With 0, only failures are kept [default: until the submitter has read them, and then for a day]"}
        cores: {"type":["integer","null"],"description":"Number of worker slots that each task occupies [default: 1]","minimum":1}
        memory: {"type":["integer","null"],"description":"Bytes that each task requires. Workers do not enforce this","minimum":0}
        workers: {"type":["array","null"],"items":{"type":"string"},"description":"Allow only these clients and this client to run, cancel or remove the tasks. Every reader verifies their signatures. Each client is a name, a public key or, in the shell, a certificate file [default: all clients]"}
        readers: {"type":["array","null"],"items":{"type":"string"},"description":"Allow these clients, or `all`, to read the tasks, besides this client and the named workers or attesters [default: all if the tasks name none of these, and otherwise nobody else]"}
        attesters: {"type":["array","null"],"items":{"type":"string"},"description":"Run each task on each of these clients, and compare the results. Each attester is a name, a public key or, in the shell, a certificate file","minItems":1,"maxItems":32}
        agree: {"type":["integer","null"],"maximum":32,"minimum":1,"description":"Number of attesters that must deliver identical bytes [default and minimum: a majority]"}
        deadline: {"title":"Seconds","type":["number","null"],"minimum":0.1,"maximum":1000000000.0,"description":"Time after which a task without agreement is disputed [default: 604800, a week]"}
        timeout: {"title":"Seconds","type":["number","null"],"minimum":0.1,"maximum":1000000000.0}
      required: ["task"]
    Pushed:
      type: "object"
      properties:
        id: {"type":"string"}
        is_new: {"type":"boolean"}
      required: ["id","is_new"]
      description: "The id of the task, and whether this push has added it."
    Queue:
      type: "object"
      properties:
        name: {"type":"string"}
        blocked: {"type":"integer","minimum":0}
        scheduled: {"type":"integer","minimum":0}
        waiting: {"type":"integer","minimum":0}
        running: {"type":"integer","minimum":0}
        done: {"type":"integer","minimum":0}
        failed: {"type":"integer","minimum":0}
        cancelled: {"type":"integer","minimum":0}
        workers: {"type":"integer","minimum":0}
        jobs: {"type":"array","items":{"$ref":"#/components/schemas/Job"}}
      required: ["name","blocked","scheduled","waiting","running","done","failed","cancelled","workers","jobs"]
      description: "The numbers of workers, and of tasks in each state."
    Queues:
      type: "object"
      properties:
        queues: {"type":"array","items":{"$ref":"#/components/schemas/Queue"}}
      required: ["queues"]
      description: "The queues, sorted by name."
    Reason:
      description: "Why a task has no result."
      enum: ["attempts","time_limit","gave_up","lost_claims","dependency","declined","disputed","cancelled","invalid","removed","file_exists","not_saved"]
    Release:
      type: "object"
      additionalProperties: false
      properties:
        delay: {"title":"Seconds","type":["number","null"],"minimum":0.0,"maximum":1000000000.0,"description":"Only for a tuple: the time for which it stays hidden, at most 600."}
    Renew:
      type: "object"
      additionalProperties: false
      properties:
        report: {"type":["string","null"],"description":"A text for people, such as the progress or the end of a log."}
    Replacement:
      description: "The new tuple. `taken` stands for a field of the old tuple, counted from 0."
      type: "array"
      items: {"anyOf":[{"$ref":"#/components/schemas/Field"},{"type":"object","additionalProperties":false,"required":["taken"],"properties":{"taken":{"type":"integer","minimum":0}}}]}
    Results:
      type: "object"
      additionalProperties: false
      properties:
        follow: {"type":"boolean","description":"Also report the tasks that finish later.","default":false}
        trust: {"type":["array","null"],"items":{"type":"string"},"description":"Also report the tasks that these clients have pushed."}
    Set:
      type: "object"
      additionalProperties: false
      properties:
        value: {"$ref":"#/components/schemas/Field"}
        if_version: {"type":["integer","null"],"description":"Fail with `conflict` unless the key has this version.","minimum":0}
        ttl: {"title":"Seconds","type":["number","null"],"minimum":0.1,"maximum":1000000000.0,"description":"The time until the value expires."}
        readers: {"type":["array","null"],"items":{"type":"string"},"description":"Allow only these clients and this client to read what is written, or `all`. Each client is a name, a public key or, in the shell, a certificate file. A key has no such list [default: the list of what is replaced, or else all]"}
        takers: {"type":["array","null"],"items":{"type":"string"},"description":"Allow only these clients and this client to take or replace what is written, or `all` [default: the list of what is replaced, or else all]"}
        timeout: {"title":"Seconds","type":["number","null"],"minimum":0.1,"maximum":1000000000.0}
      required: ["value"]
    Space:
      type: "object"
      properties:
        name: {"type":"string"}
        tuples: {"type":"integer","minimum":0}
        keys: {"type":"integer","minimum":0}
        bytes: {"type":"integer","minimum":0}
        clients: {"type":"array","items":{"$ref":"#/components/schemas/Usage"}}
      required: ["name","tuples","keys","bytes","clients"]
    Spaces:
      type: "object"
      properties:
        spaces: {"type":"array","items":{"$ref":"#/components/schemas/Space"}}
      required: ["spaces"]
      description: "The spaces that the client may read. Only operators see the bytes of other clients."
    Stance:
      description: "How the answer of an attester relates to the other answers."
      enum: ["agreed","differed","answered","failed","working","silent"]
    State:
      description: "The state of a task."
      enum: ["blocked","scheduled","waiting","running","done","failed","cancelled"]
    Swap:
      type: "object"
      additionalProperties: false
      properties:
        template: {"$ref":"#/components/schemas/Template"}
        tuple: {"$ref":"#/components/schemas/Replacement"}
        ttl: {"title":"Seconds","type":["number","null"],"minimum":0.1,"maximum":1000000000.0,"description":"The time until the new tuple expires."}
        readers: {"type":["array","null"],"items":{"type":"string"},"description":"Allow only these clients and this client to read what is written, or `all`. Each client is a name, a public key or, in the shell, a certificate file. A key has no such list [default: the list of what is replaced, or else all]"}
        takers: {"type":["array","null"],"items":{"type":"string"},"description":"Allow only these clients and this client to take or replace what is written, or `all` [default: the list of what is replaced, or else all]"}
        timeout: {"title":"Seconds","type":["number","null"],"minimum":0.1,"maximum":1000000000.0,"description":"Includes the wait for a match, which is unlimited by default."}
      required: ["template","tuple"]
    Task:
      type: "object"
      properties:
        id: {"type":"string"}
        state: {"$ref":"#/components/schemas/State"}
        reason: {"anyOf":[{"$ref":"#/components/schemas/Reason"},{"type":"null"}]}
        priority: {"$ref":"#/components/schemas/Priority"}
        job: {"type":["string","null"]}
        task: {"anyOf":[{"$ref":"#/components/schemas/Field"},{"type":"null"}],"description":"The input, unless it is large."}
        inputs: {"type":"integer","description":"More than 1 for a batch of `map`.","minimum":0}
        submitter: {"$ref":"#/components/schemas/Author"}
        attempts: {"type":"integer","minimum":0}
        lost_claims: {"type":"integer","description":"How often a worker stopped responding.","minimum":0}
        worker: {"type":["string","null"],"description":"The name that the latest worker gave itself. Nobody has verified it."}
        author: {"anyOf":[{"$ref":"#/components/schemas/Author"},{"type":"null"}],"description":"The client that has claimed, finished or cancelled the task."}
        workers: {"type":["array","null"],"items":{"$ref":"#/components/schemas/Author"},"description":"The only clients that may change the task."}
        pushed: {"type":"number"}
        due: {"type":["number","null"]}
        duration: {"type":["number","null"],"description":"Seconds of the latest attempt."}
        errors: {"type":"array","items":{"type":"string"},"description":"The errors of the last ten attempts, the latest last."}
        report: {"type":"string"}
        after: {"type":"array","items":{"type":"string"},"description":"The dependencies of a blocked task that are not known to be done, unless it has dozens."}
        verdict: {"anyOf":[{"$ref":"#/components/schemas/Verdict"},{"type":"null"}]}
      required: ["id","state","reason","priority","job","task","inputs","submitter","attempts","lost_claims","worker","author","workers","pushed","due","duration","errors","report","after","verdict"]
      description: "Times are Unix seconds, by the clocks of the submitter and the workers."
    Tasks:
      type: "object"
      properties:
        tasks: {"type":"array","items":{"$ref":"#/components/schemas/Task"}}
      required: ["tasks"]
      description: "Waiting and scheduled tasks in the order in which they will run, and finished ones from the oldest."
    Template:
      description: "A field matches an equal field, a type matches any field of that type, a prefix matches the strings that begin with it, and null matches anything."
      type: "array"
      items: {"anyOf":[{"$ref":"#/components/schemas/Field"},{"type":"null"},{"type":"object","additionalProperties":false,"required":["type"],"properties":{"type":{"enum":["int","uint","float","bool","string","bytes"]}}},{"type":"object","additionalProperties":false,"required":["prefix"],"properties":{"prefix":{"type":"string"}}}]}
    Tuple:
      description: "The fields of a tuple."
      type: "array"
      items: {"anyOf":[{"$ref":"#/components/schemas/Field"}]}
    Usage:
      type: "object"
      properties:
        client: {"$ref":"#/components/schemas/Author"}
        bytes: {"type":"integer","minimum":0}
      required: ["client","bytes"]
    Verdict:
      type: "object"
      properties:
        agree: {"type":"integer","description":"How many attesters must agree.","minimum":0}
        deadline: {"type":"integer","description":"When the task becomes disputed unless enough attesters agree, in Unix seconds.","minimum":0}
        is_disputed: {"type":"boolean","description":"Whether the task finished without agreement. The task's state is then `Failed`."}
        votes: {"type":"array","items":{"$ref":"#/components/schemas/Vote"},"description":"One vote for each attester."}
        receipt: {"type":["object","null"],"additionalProperties":true,"description":"The signatures of all agreeing attesters, if the task succeeded and this client is the submitter. In listings, a task with files has no receipt."}
      required: ["agree","deadline","is_disputed","votes","receipt"]
      description: "The answers to a checked task so far. `Display` lists the attesters grouped by stance."
    Version:
      type: "object"
      properties:
        version: {"type":"integer","minimum":0}
      required: ["version"]
      description: "The new version."
    Vote:
      type: "object"
      properties:
        key: {"type":"string","description":"The attester's client key."}
        name: {"type":"string","description":"The attester's name in the cluster file, or else its key in hexadecimal."}
        stance: {"$ref":"#/components/schemas/Stance","description":"How the answer relates to the other answers."}
        state: {"anyOf":[{"$ref":"#/components/schemas/State"},{"type":"null"}],"description":"The state of the attester's run, if the stance is working or silent. With these stances, `None` means that the attester removed its run."}
        sha256: {"type":["string","null"],"description":"The SHA-256 hash of the attester's result, in hexadecimal. Only the submitter sees the hash."}
        files: {"type":"object","additionalProperties":{"type":"string"},"description":"The hash of each returned file, except in listings. An empty directory has a name that ends with `/`, and a hash of zeros."}
        error: {"type":["string","null"],"description":"Why the attester failed. If the attester has not answered: why its latest attempt failed, or why a worker declined the task."}
      required: ["key","name","stance","state","sha256","files","error"]
      description: "The answer of one attester."
    Wait:
      type: "object"
      additionalProperties: false
      properties:
        timeout: {"title":"Seconds","type":["number","null"],"minimum":0.1,"maximum":1000000000.0,"description":"Includes the wait for the task, which is unlimited by default."}
    Watch:
      type: "object"
      additionalProperties: false
      properties:
        template: {"$ref":"#/components/schemas/Template"}
        existing: {"type":"boolean","description":"First report the tuples that already exist.","default":false}
        taken: {"type":"boolean","description":"Also report tuples that are taken, are replaced, or expire.","default":false}
      required: ["template"]
    Work:
      type: "object"
      additionalProperties: false
      properties:
        worker: {"type":"string","description":"Any text that differs between workers. The queue can then tell a broken worker from the others.","default":""}
        trust: {"type":["array","null"],"items":{"type":"string"},"description":"Claim only the tasks that these clients, or this one, have pushed. Each is a name or a public key."}
        lease: {"title":"Seconds","type":["number","null"],"minimum":0.1,"maximum":1000000000.0,"description":"The time until the claim is lost, unless the caller renews it. The default is 60."}
        timeout: {"title":"Seconds","type":["number","null"],"minimum":0.1,"maximum":1000000000.0,"description":"Includes the wait for a task, which is unlimited by default."}
    Worker:
      type: "object"
      properties:
        queue: {"type":"string"}
        name: {"type":"string"}
        host: {"type":"string"}
        slots: {"type":"integer","minimum":0}
        memory: {"type":["integer","null"],"description":"The bytes of memory that the worker's tasks may require, if there is a limit.","minimum":0}
        finished: {"type":"integer","minimum":0}
        failed: {"type":"integer","minimum":0}
        is_failing: {"type":"boolean","description":"Whether its last three attempts have failed."}
        full_for: {"type":"array","items":{"type":"string"},"description":"The submitters whose tasks the worker leaves waiting because its quota is full."}
        group: {"description":"Present if the worker runs only the tasks of one map, job or executor."}
      required: ["queue","name","host","slots","memory","finished","failed","is_failing","full_for"]
      description: "A worker, with its numbers of finished inputs and of failed attempts."
    Workers:
      type: "object"
      properties:
        workers: {"type":"array","items":{"$ref":"#/components/schemas/Worker"}}
      required: ["workers"]
      description: "The workers, as they describe themselves."
