// Package metaleader lets a membership service ask an auth service to move the leadership of JetStream's metadata.
//
// nats-server accepts that request only from the system account, and not through an import. The auth service can
// already enter every account, so it makes the request, and the membership service needs no login there.
package metaleader

// Subject returns the subject on which the auth service of a node accepts requests. A request contains only the name of
// the node that should lead, and gets no response. The subject has the form unibus.ask.*.*, which accounts.conf allows.
//
// An empty request only makes the auth service log in, and stay connected for a minute. Logins pause after a node has
// crashed, which is just when a wrong leader may be elected.
func Subject(node string) string { return "unibus.ask.meta-leader." + node }
