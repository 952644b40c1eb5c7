package protocol

import (
	"strings"

	"unibus.internal/bus"
)

// This file defines the subjects and headers of live requests.
//
// Requester and responder both use ask.<room>.<U>.<topic...>, but a request does not go there directly. The server
// maps it to asking.<node>.<room>.<U>.<topic...>, and the gateway publishes it again with a reply subject of its own.
// So a responder never sees a reply subject that another user has chosen.

// RequestSubject returns the subject on which a user sends a live request. topic must be valid: see ParseTopic.
func RequestSubject(room bus.RoomID, user bus.UserKey, topic string) string {
	return "ask." + string(room) + "." + user.NKey() + "." + topic
}

// RequestPublish returns the publish permission that a user needs to send live requests in any room. It differs from
// RequestSubject because the server maps the subject before it checks permissions.
func RequestPublish(user bus.UserKey) string { return "asking.*.*." + user.NKey() + ".>" }

// RequestSubscribe returns the subjects of all live requests in a room.
func RequestSubscribe(room bus.RoomID) string { return "ask." + string(room) + ".>" }

// RequestTopicSubscribe returns the subjects of the live requests with a topic, which may contain wildcards.
func RequestTopicSubscribe(room bus.RoomID, topic string) string {
	return "ask." + string(room) + ".*." + topic
}

// ResponseSubject returns the subject on which user responds to a live request, so that the response identifies its
// sender. reply is the request's reply subject: reply.<room>._answer.<node>.<token>. Any writer of the room may publish
// there, so ResponseSubject replaces the room with the user's key. ok is false if reply has another form or names
// another room.
func ResponseSubject(room bus.RoomID, user bus.UserKey, reply string) (subject string, ok bool) {
	rest, inRoom := strings.CutPrefix(reply, "reply."+string(room)+"._answer.")
	node, token, _ := strings.Cut(rest, ".")
	if !inRoom || !isReplyToken(node) || !isReplyToken(token) {
		return "", false
	}
	return "reply." + user.NKey() + "._answer." + rest, true
}

// The headers of live requests and their responses.
const (
	// ResponderHeader carries the nkey of the user who sent a response on ResponseSubject. Only the gateway, which relays
	// live requests, can set it.
	ResponderHeader = bus.HeaderPrefix + "Responder"
	// ErrorsHeader, with the value true, asks the gateway to respond if it cannot deliver the request. Otherwise the
	// request times out, because most NATS clients take every response for a success.
	ErrorsHeader = bus.HeaderPrefix + "Errors"
	// OneEachHeader, with the value true, asks the gateway to pass on only the first response of each responder, and one
	// response without a name. No responder can then crowd out the others by sending many.
	OneEachHeader = bus.HeaderPrefix + "One-Each"
	// ExpiresHeader says when the requester stops waiting, in RFC 3339 and by the cluster's clock. A responder must not begin to
	// run the request later. The gateway passes it on like any other header.
	ExpiresHeader = bus.HeaderPrefix + "Expires"
	// RefusedHeader marks the error response that the gateway sends for a live request that it cannot deliver. Its value
	// is a Code; NotFound means that there are no responders. Only the gateway can set it.
	RefusedHeader = bus.HeaderPrefix + "Refused"
	// ReasonHeader has the [ErrorReason] of a response with RefusedHeader, if there is one.
	ReasonHeader = bus.HeaderPrefix + "Reason"
	// ServiceErrorHeader and ServiceErrorCodeHeader are the convention of NATS services for a response that reports a
	// failure: a description, and a number like an HTTP status.
	ServiceErrorHeader     = "Nats-Service-Error"
	ServiceErrorCodeHeader = "Nats-Service-Error-Code"
)

// isReplyToken reports whether token consists of one or more of a-z A-Z 0-9 _ -.
func isReplyToken(token string) bool {
	return token != "" && !strings.ContainsFunc(token, func(r rune) bool {
		isLetter := ('a' <= r && r <= 'z') || ('A' <= r && r <= 'Z')
		isDigit := '0' <= r && r <= '9'
		return !isLetter && !isDigit && r != '_' && r != '-'
	})
}
