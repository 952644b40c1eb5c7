// Package grantcheck works out what the permissions in an application account let a client do, including through
// JetStream. [Describe] summarises one grant (a user's permissions in an account). An [Inquiry] answers whether a grant
// lets the client read, write or delete a given subject or stream.
//
// Everything is computed from the subject permissions that nats-server enforces, so adding a preset (a named set of
// permissions) needs no code here.
//
// An answer considers only ordinary client calls, and only the streams and consumers that exist now. It is [Yes] if
// such a call would work, [No] if none would, and otherwise [Possibly].
//
// Answers ignore two indirect effects, because nearly every publisher can cause them. A client can make the server
// write to a subject by choosing it as a reply or delivery subject. It can also push old messages out of a stream by
// filling the stream.
package grantcheck
