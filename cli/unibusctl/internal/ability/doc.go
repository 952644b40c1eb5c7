// Package ability works out what the permissions in an application account let a client do, including through JetStream.
// [Describe] summarises one grant, and an [Inquiry] answers whether it can read, write or delete a subject or stream.
//
// Everything is computed from the subject permissions that nats-server enforces, so a new preset needs no code here.
//
// Answers cover ordinary client calls on the streams and consumers that exist now. [Yes] means that such a call works, and [No]
// that none does. Anything else is [Possibly]. Two things are out of scope, because they would apply to nearly every publisher:
// writing by choosing a reply or delivery subject, and pushing old messages out of a stream by filling it.
package ability
