# Scenarios that every client has to pass; `cargo xtask clients` runs them. README.md describes the
# commands and events of the drivers. `Scenario` in tests/cluster/src/conformance/scenario.rs has all
# fields and their defaults.
#
# A scenario passes if each stored message is handled exactly once, the expected messages become dead
# letters, and the broker counts only failures that handlers really had. `within` is the time limit for
# handling all messages after the last step.

- name: settlements
  about: Handlers accept, fail, reject and give back; what has to die is a dead letter once.
  everyChange: [rust, python, go, node, java]
  steps:
  - work: {address: queue/default/work, concurrency: 4}
  - consume: {address: queue/default/brisk}
  - consume: {address: queue/default/work/dead}
  - publish: {address: queue/default/work, messages: 300, actions: [Accept, Fail, FailOnce, Release, Reject]}
  - publish: {address: queue/default/brisk, messages: 100, actions: [Accept, Fail, FailOnce, Release, Reject]}
  within: 20s

- name: endings
  about: >-
    A handler that leaves its commit unsent, ignores its refusal, or ends without returning has failed. The
    failure counts, and the worker's only slot is free again.
  steps:
  - work: {address: queue/default/work}
  - publish: {address: queue/default/work, messages: 20, actions: [Unsent, Swallow, Abort, Accept]}
  - total: {word: settled, count: 35, within: 30s}
  within: 20s

- name: busy-worker
  about: A worker with a long job takes no second one, so a new worker gets it at once.
  steps:
  - publish: {address: queue/default/work, messages: 1, actions: [Slow]}
  - publish: {driver: two, address: queue/default/work, messages: 1, actions: [Slow]}
  - total: {word: stored, count: 2, within: 20s}
  - work: {address: queue/default/work}
  - total: {word: handed, count: 1, within: 10s}
  - work: {driver: two, address: queue/default/work}
  - total: {word: handed, driver: two, count: 1, within: 5s}
  within: 20s

- name: jobs-turn-long
  about: A worker that has requested many short jobs gets long ones. It returns those that it cannot begin.
  steps:
  - work: {address: queue/default/work}
  - send: {driver: two, address: queue/default/work, messages: 300}
  - total: {word: settled, count: 300, within: 30s}
  - send: {driver: two, address: queue/default/work, messages: 2, actions: [Slow]}
  - total: {word: handed, count: 301, within: 10s}
  - work: {driver: two, address: queue/default/work}
  - total: {word: handed, driver: two, count: 1, within: 5s}
  within: 20s

- name: leader-killed
  about: Messages are published and handled again soon after the leader was killed, each stored once.
  nodes: 3
  steps:
  - work: {address: queue/default/work, concurrency: 4}
  - publish: {address: queue/default/work, messages: 2500, perSecond: 200}
  - total: {word: settled, count: 200, within: 20s}
  - kill
  - more: {word: stored, count: 500, within: 15s}
  - more: {word: settled, count: 500, within: 15s}
  - start
  within: 30s

- name: broker-killed
  about: A lone broker is killed and comes back; the session goes on with the messages in hand.
  everyChange: [rust]
  steps:
  - work: {address: queue/default/work, concurrency: 4}
  - publish: {address: queue/default/work, messages: 4, actions: [Linger]}
  - publish: {address: queue/default/work, messages: 1200, perSecond: 200}
  - total: {word: handed, count: 4, within: 10s}
  - kill
  - start
  - more: {word: settled, count: 500, within: 15s}
  within: 20s

- name: drain
  about: A broker that drains need not wait for its clients; they go elsewhere, and nothing is done twice.
  nodes: 3
  steps:
  - work: {address: queue/default/work, concurrency: 4}
  - publish: {address: queue/default/work, messages: 2500, perSecond: 200}
  - total: {word: settled, count: 200, within: 20s}
  - drain: 10s
  - more: {word: settled, count: 500, within: 10s}
  - start
  within: 20s

- name: request
  about: Each request gets its own answer, also while the broker drains at which the client asked.
  nodes: 3
  steps:
  - work: {driver: worker, address: queue/default/work, concurrency: 16}
  - request: {address: queue/default/work, messages: 100}
  - total: {word: answered, count: 100, within: 20s}
  # Some requests are always open. More than the worker can handle would wait in the queue for longer than the
  # broker drains, and get no answer.
  - request: {address: queue/default/work, messages: 300, perSecond: 40, actions: [Accept, Accept, Accept, Accept, Linger]}
  - more: {word: answered, count: 50, within: 20s}
  - drain: 10s
  - request: {address: queue/default/work, messages: 100}
  - more: {word: answered, count: 100, within: 10s}
  - start
  within: 20s

- name: idle-drain
  about: A worker with nothing in hand does not hold up a lone broker that drains.
  steps:
  - work: {address: queue/default/work}
  - publish: {address: queue/default/work, messages: 1}
  - total: {word: settled, count: 1, within: 10s}
  - drain: 5s
  - start
  - publish: {address: queue/default/work, messages: 10}
  within: 15s

- name: leader-moved
  about: Another broker comes to lead while messages flow.
  nodes: 3
  steps:
  - work: {address: queue/default/work, concurrency: 4}
  - publish: {address: queue/default/work, messages: 2500, perSecond: 200}
  - total: {word: settled, count: 200, within: 20s}
  - transfer
  - more: {word: settled, count: 500, within: 10s}
  within: 20s

- name: leader-direct
  about: Calls go to the leader itself. The broker whose address clients were given may stand still.
  nodes: 3
  servers: follower
  steps:
  - work: {address: queue/default/work, concurrency: 4}
  - publish: {address: queue/default/work, messages: 100}
  - total: {word: settled, count: 100, within: 40s}
  - pauseFollower
  - publish: {address: queue/default/work, messages: 100}
  # Clients notice only after ten seconds that a connection is dead.
  - total: {word: settled, count: 200, within: 8s}
  - resume
  within: 20s

- name: leader-cut-off
  about: The leader hears no other broker any more; clients that still reach it find the next one.
  nodes: 3
  steps:
  - work: {address: queue/default/work, concurrency: 4}
  - publish: {address: queue/default/work, messages: 2500, perSecond: 200}
  - total: {word: settled, count: 200, within: 20s}
  - cut
  - more: {word: stored, count: 500, within: 20s}
  - more: {word: settled, count: 500, within: 20s}
  - heal
  within: 30s

- name: broker-stopped
  about: The leader stands still with its connections open; clients notice and go elsewhere.
  nodes: 3
  steps:
  - work: {address: queue/default/work, concurrency: 4}
  - publish: {address: queue/default/work, messages: 2500, perSecond: 200}
  - total: {word: settled, count: 200, within: 20s}
  - pause
  - more: {word: stored, count: 500, within: 20s}
  - more: {word: settled, count: 500, within: 20s}
  - resume
  within: 30s

- name: lone-broker-stopped
  about: A lone broker stands still for 20 s. Clients go on soon after that, with the messages in hand.
  mostlyWaits: true
  steps:
  - work: {address: queue/default/work, concurrency: 4}
  - publish: {address: queue/default/work, messages: 500, perSecond: 100}
  - total: {word: settled, count: 50, within: 20s}
  - pause
  - wait: 20s
  - resume
  - more: {word: settled, count: 50, within: 10s}
  within: 15s

- name: slow-message
  about: A message takes longer than several leases. It keeps its lease, and those behind it go to others.
  everyChange: [rust]
  steps:
  - work: {address: queue/default/brisk}
  - publish: {address: queue/default/brisk, messages: 1, actions: [Slow]}
  - total: {word: handed, count: 1, within: 10s}
  - publish: {address: queue/default/brisk, messages: 20}
  - total: {word: stored, count: 21, within: 10s}
  - work: {driver: two, address: queue/default/brisk}
  - total: {word: settled, count: 20, within: 6s}
  within: 15s

- name: blocked-loop
  about: A handler that never yields its thread or event loop keeps its message.
  except:
    node: JavaScript has one thread, and nothing else runs while a handler keeps it
  steps:
  - work: {address: queue/default/brisk}
  - publish: {address: queue/default/brisk, messages: 1, actions: [Block]}
  - total: {word: handed, count: 1, within: 10s}
  - work: {driver: two, address: queue/default/brisk}
  within: 15s

- name: lost-lease
  about: A process stands still for longer than its lease. Another one gets the message, and the first learns it.
  steps:
  - work: {address: queue/default/brisk}
  - publish: {driver: two, address: queue/default/brisk, messages: 1, actions: [Slow]}
  - total: {word: handed, count: 1, within: 10s}
  - work: {driver: two, address: queue/default/brisk}
  - pauseDriver: one
  - total: {word: handed, count: 2, within: 10s}
  - resumeDriver: one
  - total: {word: lost, count: 1, within: 12s}
  within: 20s

- name: deadly-message
  about: A message that kills each process that takes it becomes a dead letter, and the others are handled.
  mostlyWaits: true
  steps:
  - work: {address: queue/default/work, revive: true}
  - publish: {driver: two, address: queue/default/work, messages: 1, actions: [Kill]}
  # It comes first. Later it can follow other messages, and kill the process before their acceptances have left.
  # Only those may be handled twice.
  - total: {word: stored, count: 1, within: 10s}
  - publish: {driver: two, address: queue/default/work, messages: 20}
  # The broker notices a vanished client after 30 s. This happens up to four times, because the client may
  # vanish before it has reported which messages it has begun to handle.
  within: 180s

- name: sigterm
  about: A worker that is asked to end finishes what it has in hand and gives back the rest at once.
  steps:
  - publish: {driver: two, address: queue/default/work, messages: 20, actions: [Linger]}
  - total: {word: stored, count: 20, within: 10s}
  - work: {address: queue/default/work, concurrency: 2}
  - total: {word: handed, count: 3, within: 10s}
  - stopDriver: {within: 10s}
  - work: {driver: two, address: queue/default/work, concurrency: 20}
  within: 10s

- name: buffer-full
  about: A publisher whose broker stands still waits when its buffer is full, and loses nothing.
  steps:
  - work: {driver: two, address: queue/default/work, concurrency: 4}
  - publish: {address: queue/default/work, messages: 1}
  - total: {word: settled, count: 1, within: 10s}
  - pause
  - send: {address: queue/default/work, messages: 500, bytes: 100000}
  - wait: 4s
  - atMost: {word: sent, count: 400}
  - resume
  - total: {word: flushed, count: 1, within: 30s}
  within: 20s

- name: refusals
  about: What cannot be stored is refused with its reason, and what is published beside it is stored.
  everyChange: [rust]
  steps:
  - publish: {address: queue/default/small, messages: 1, bytes: 3000, refused: MESSAGE_TOO_LARGE}
  - publish: {address: queue/default/missing, messages: 3, refused: NO_SUCH_QUEUE}
  - publish: {address: topic/default/missing, messages: 3, refused: NO_SUCH_TOPIC}
  - total: {word: refused, count: 7, within: 15s}
  - publish: {address: queue/default/small, messages: 5}
  - total: {word: stored, count: 5, within: 15s}
  - publish: {address: queue/default/small, messages: 3, refused: QUEUE_FULL}
  - total: {word: refused, count: 10, within: 15s}
  - work: {address: queue/default/small}
  within: 10s

- name: order-by-key
  about: Of each key, one message at a time is in work, in the order in which they were sent.
  steps:
  - send: {address: queue/default/work, messages: 210, actions: [Accept, Accept, Accept, Accept, Accept, Accept, Linger]}
  - total: {word: flushed, count: 1, within: 10s}
  - work: {address: queue/default/work, concurrency: 8, orderByKey: true}
  within: 30s

- name: trimmed-topic
  about: A reader goes on behind what retention has removed, and reads every other message once.
  steps:
  - send: {address: topic/default/events, messages: 1000}
  - send: {address: topic/default/short, messages: 5000}
  - total: {word: flushed, count: 2, within: 20s}
  - read: {driver: two, address: topic/default/events}
  - read: {driver: two, address: topic/default/short}
  - total: {word: read, count: 1200, within: 15s}
  - pauseDriver: two
  - send: {address: topic/default/short, messages: 5000}
  - total: {word: flushed, count: 3, within: 20s}
  - resumeDriver: two
  within: 20s

- name: group-stop
  about: A member that stops finishes what it has begun and leaves. The next one begins there, at once.
  steps:
  - send: {address: topic/default/events, messages: 1200}
  - total: {word: flushed, count: 1, within: 20s}
  - readGroup: {address: topic/default/events, concurrency: 2}
  - total: {word: read, count: 1200, within: 60s}
  - send: {address: topic/default/events, messages: 12, actions: [Linger]}
  - total: {word: read, count: 1202, within: 15s}
  - stopDriver: {within: 10s}
  # Without the leave, this member would wait for the session of 30 s.
  - readGroup: {driver: two, address: topic/default/events, concurrency: 2}
  - total: {word: read, driver: two, count: 1, within: 20s}
  within: 20s

- name: group-second-member
  about: A second member takes a partition over while handlers run. Nothing is handled twice.
  steps:
  - send: {driver: two, address: topic/default/events, messages: 120, actions: [Accept, Accept, Accept, Accept, Linger]}
  - total: {word: flushed, count: 1, within: 20s}
  - readGroup: {address: topic/default/events, concurrency: 2}
  - total: {word: read, count: 1, within: 20s}
  - readGroup: {driver: two, address: topic/default/events}
  - total: {word: read, driver: two, count: 1, within: 30s}
  - send: {address: topic/default/events, messages: 200}
  - total: {word: read, driver: one, count: 150, within: 30s}
  within: 30s

- name: group-handler-fails
  about: A message that fails is repeated. A member that gives up skips nothing, and the next one begins there.
  steps:
  - send: {address: topic/default/events, messages: 40, actions: [Accept, Accept, Accept, Accept, FailOnce]}
  - total: {word: flushed, count: 1, within: 20s}
  - readGroup: {address: topic/default/events, attemptsMax: 1}
  - total: {word: gaveUp, count: 1, within: 20s}
  - readGroup: {address: topic/default/events, attemptsMax: 2}
  - total: {word: read, count: 40, within: 20s}
  - atMost: {word: gaveUp, count: 1}
  within: 10s

- name: group-endings
  about: The handlers of `endings` fail in a group, too. That counts, and the cursor does not pass their messages.
  steps:
  - send: {address: topic/default/events, messages: 12, actions: [Unsent, Swallow, Abort, Accept]}
  - total: {word: flushed, count: 1, within: 20s}
  - readGroup: {address: topic/default/events, attemptsMax: 1}
  - total: {word: gaveUp, count: 1, within: 20s}
  - readGroup: {address: topic/default/events, attemptsMax: 2}
  - total: {word: read, count: 12, within: 30s}
  - atMost: {word: gaveUp, count: 1}
  within: 10s

- name: group-broker-killed
  about: A lone broker is killed and comes back; the member goes on, and handles nothing twice.
  steps:
  - send: {address: topic/default/events, messages: 40, actions: [Accept, Accept, Accept, Accept, Linger]}
  - total: {word: flushed, count: 1, within: 20s}
  - readGroup: {address: topic/default/events, concurrency: 2}
  - total: {word: read, count: 5, within: 20s}
  - kill
  - start
  - send: {address: topic/default/events, messages: 200}
  within: 30s

- name: group-leader-killed
  about: One of three brokers is lost; the member goes on, and handles nothing twice.
  nodes: 3
  steps:
  - send: {address: topic/default/events, messages: 40, actions: [Accept, Accept, Accept, Accept, Linger]}
  - total: {word: flushed, count: 1, within: 20s}
  - readGroup: {address: topic/default/events, concurrency: 2}
  - total: {word: read, count: 5, within: 20s}
  - kill
  - send: {address: topic/default/events, messages: 200}
  - total: {word: read, count: 240, within: 40s}
  - start
  within: 30s

- name: commit
  about: >-
    A commit moves a message once, also if it is sent again or a group's handler fails after it. The client
    then neither extends the lease nor reports it lost.
  everyChange: [rust, python, go, node, java]
  steps:
  - relay: {address: queue/default/inbox, to: queue/default/work, concurrency: 4}
  - relay: {address: topic/default/events, to: queue/default/work, concurrency: 2}
  - work: {address: queue/default/work, concurrency: 4}
  - publish: {address: queue/default/inbox, messages: 4, actions: [Accept, Linger]}
  - publish: {address: topic/default/events, messages: 10, actions: [Accept, FailOnce]}
  - total: {word: committed, count: 14, within: 40s}
  - total: {word: settled, count: 19, within: 20s}
  within: 20s

- name: commit-refused
  about: A full target refuses the whole commit. The input stays until there is capacity, and counts no failure.
  everyChange: [rust, python]
  steps:
  - relay: {address: queue/default/work, to: queue/default/small}
  - publish: {address: queue/default/work, messages: 12}
  - total: {word: committed, count: 5, within: 20s}
  - wait: 2s
  - atMost: {word: committed, count: 5}
  - work: {address: queue/default/small}
  - total: {word: settled, count: 12, within: 20s}
  within: 20s

- name: commit-refused-in-group
  about: A group's member outlasts a target that is full for longer than its ten attempts would take.
  mostlyWaits: true
  steps:
  - relay: {address: topic/default/events, to: queue/default/small}
  - publish: {address: topic/default/events, messages: 8}
  - total: {word: committed, count: 5, within: 20s}
  - wait: 40s
  - atMost: {word: committed, count: 5}
  - work: {address: queue/default/small}
  - total: {word: settled, count: 8, within: 20s}
  within: 20s

- name: commit-broker-killed
  about: The broker that takes the commits is killed. The client repeats them, and learns of each success.
  nodes: 3
  steps:
  - send: {address: queue/default/inbox, messages: 400}
  - send: {address: topic/default/events, messages: 200}
  - total: {word: flushed, count: 2, within: 20s}
  - relay: {address: queue/default/inbox, to: queue/default/work, concurrency: 16}
  - relay: {address: topic/default/events, to: queue/default/work, concurrency: 2}
  - total: {word: committed, count: 100, within: 20s}
  - kill
  - total: {word: committed, count: 600, within: 90s}
  - work: {address: queue/default/work, concurrency: 4}
  - total: {word: settled, count: 600, within: 30s}
  - start
  within: 30s

- name: commit-direct
  about: Commits go to the leader of their input. The broker whose address clients were given may stand still.
  nodes: 3
  servers: follower
  steps:
  - relay: {address: queue/default/work, to: queue/default/inbox, concurrency: 4}
  - send: {address: queue/default/work, messages: 20}
  - total: {word: committed, count: 20, within: 40s}
  - pauseFollower
  - send: {address: queue/default/work, messages: 20}
  - total: {word: committed, count: 40, within: 30s}
  - resume
  - work: {address: queue/default/inbox, concurrency: 4}
  - total: {word: settled, count: 40, within: 30s}
  within: 20s

- name: commit-worker-killed
  about: A worker is killed twice between its commits. Each result appears once.
  steps:
  - send: {address: queue/default/inbox, messages: 600}
  - work: {address: queue/default/work, concurrency: 4}
  - relay: {driver: two, address: queue/default/inbox, to: queue/default/work, concurrency: 8}
  - total: {word: committed, count: 100, within: 30s}
  - killDriver: two
  - more: {word: committed, count: 100, within: 30s}
  - killDriver: two
  - total: {word: settled, count: 600, within: 90s}
  within: 30s

- name: many-streams
  about: A client has more streams than a broker allows on one connection, and further ones work.
  steps:
  - work: {address: queue/default/work, workers: 1100}
  - wait: 5s
  - work: {address: queue/default/small}
  - publish: {address: queue/default/small, messages: 5}
  - total: {word: settled, count: 5, within: 60s}
  - stopDriver: {within: 60s}
  within: 20s

- name: proxy-reset
  about: Behind an HTTP/2 proxy, the loss of the broker arrives as reset streams. Workers and readers go on.
  servers: proxy
  steps:
  - work: {address: queue/default/work}
  - read: {address: topic/default/events}
  - publish: {address: queue/default/work, messages: 1, actions: [Linger]}
  - total: {word: handed, count: 1, within: 20s}
  - kill
  - start
  - publish: {address: queue/default/work, messages: 10}
  - send: {address: topic/default/events, messages: 10}
  within: 30s

- name: proxy-ignored
  about: With MILLRACE_IGNORE_PROXY, no client uses the proxy that the environment names.
  environment:
    MILLRACE_IGNORE_PROXY: "1"
    # No server listens there.
    https_proxy: http://127.0.0.1:1
    no_proxy: ""
    NO_PROXY: ""
  steps:
  - work: {address: queue/default/work}
  - publish: {address: queue/default/work, messages: 10}
  within: 20s

- name: proxy-named
  about: A client reaches its broker through the proxy in MILLRACE_PROXY, also after a restart.
  servers: forwardProxy
  environment: {no_proxy: ""}
  steps:
  - work: {address: queue/default/work}
  - publish: {address: queue/default/work, messages: 10}
  - total: {word: settled, count: 10, within: 20s}
  - drain: 10s
  - start
  - publish: {address: queue/default/work, messages: 10}
  within: 20s

- name: proxy-named-tls
  about: Through a proxy, a client checks the certificate for the broker's name.
  servers: forwardProxy
  tls: server
  environment: {no_proxy: ""}
  steps:
  - work: {address: queue/default/work}
  - publish: {address: queue/default/work, messages: 10}
  within: 20s

- name: tls-new-authority
  about: The cluster gets a new authority, and its broker is killed. A running client reads `ca.crt` again.
  tls: server
  steps:
  - work: {address: queue/default/work}
  - read: {address: topic/default/events}
  - publish: {address: queue/default/work, messages: 1, actions: [Linger]}
  - total: {word: handed, count: 1, within: 20s}
  - newAuthority
  - kill
  - start
  - publish: {address: queue/default/work, messages: 10}
  - send: {address: topic/default/events, messages: 10}
  within: 30s

- name: tls-new-authority-rolling
  about: Three brokers get a new authority and restart in turn, while messages flow.
  nodes: 3
  tls: server
  steps:
  - work: {address: queue/default/work, concurrency: 4}
  - publish: {address: queue/default/work, messages: 500, perSecond: 50}
  - total: {word: settled, count: 50, within: 20s}
  - newAuthority
  - restartAll
  - publish: {address: queue/default/work, messages: 10}
  within: 30s

- name: tls-client-certificate
  about: A client is known by its certificate alone. It goes on with the next one when the first ends.
  tls: mutual
  steps:
  - newCertificate: 15s
  - work: {address: queue/default/work}
  - read: {address: topic/default/events}
  - publish: {address: queue/default/work, messages: 10}
  - total: {word: settled, count: 10, within: 12s}
  - newCertificate: 60m
  - publish: {address: queue/default/work, messages: 360, perSecond: 20}
  - wait: 17s
  - send: {address: topic/default/events, messages: 10}
  within: 30s

- name: fork
  about: A client that was made before a fork works in the child. One that was used refuses there at once.
  except:
    rust: programs with threads do not fork
    go: programs in Go do not fork
    node: programs in JavaScript do not fork
    java: programs in Java do not fork
  steps:
  - fork: {address: queue/default/work, messages: 1}
  - total: {word: stored, count: 1, within: 10s}
  - work: {address: queue/default/work}
  - total: {word: settled, count: 1, within: 10s}
  - fork: {address: queue/default/work, messages: 1, refused: FORKED}
  - total: {word: refused, count: 1, within: 10s}
  - publish: {address: queue/default/work, messages: 10}
  within: 10s
