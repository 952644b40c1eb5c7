// Package grantcheck works out what the permissions in an application account let a client do, including through
// JetStream. [Describe] summarises one grant (a user's permissions in an account). An [Inquiry] answers whether a
// user's grants let them read, write or delete a given subject or stream, also through shares and sites.
//
// Everything is computed from the subject permissions that nats-server enforces, so adding a preset (a named set of
// permissions) needs no code here.
//
// An answer is about the streams and consumers that exist now. It names a "way": one method of getting the access, such
// as subscribing to a subject or creating a consumer. The answer is [Yes] if an ordinary client call would work, and
// [No] if no request would. It is [Possibly] if the way needs a deliberately crafted request, or depends on something
// unknown.
//
// Answers ignore two indirect effects, because nearly every publisher can cause them. A client can make the server
// write to a subject by choosing it as a reply or delivery subject. It can also push old messages out of a stream by
// filling the stream.
package grantcheck
