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
  # schemas.rs generates the rest of this file.
