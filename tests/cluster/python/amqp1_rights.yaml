mode: Enforce
users:
- {name: both, token: token-of-both-0123456789}
- {name: named, token: token-of-named-0123456789}
- {name: keyed, token: token-of-keyed-0123456789}
rights:
- {users: [both, named, keyed], verbs: [declare, consume], queues: ["default/*"]}
- {users: [both, named], verbs: [publish, consume], topics: ["default/*prices"]}
- {users: [both, keyed], verbs: [publish, consume], topics: [default/amq.topic]}
