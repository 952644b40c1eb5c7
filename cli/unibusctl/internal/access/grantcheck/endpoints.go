package grantcheck

import (
	"slices"
	"strings"

	"unibus.internal/bus/wire/protocol"
)

// This file lists the subjects on which nats-server 2.15 returns or removes stored messages. Its other JetStream
// subjects return only names, settings and statistics, move a leader, or work only in the system account.

const (
	apiPrefix = "$JS.API."

	// siteAPIPrefix matches the JetStream API of every site (leaf node). The second token is the site's domain.
	siteAPIPrefix = "$JS.*.API."

	// Unless it is told otherwise, the server copies messages to mirrors and sources on these subjects.
	mirrorDeliveries = "$JS.M.>"
	sourceDeliveries = "$JS.S.>"
)

// operation lists the JetStream API endpoints that do one thing. % stands for the stream's name.
type operation string

const (
	getMessage     operation = "STREAM.MSG.GET.%"
	getDirectly    operation = "DIRECT.GET.%"
	createConsumer operation = "CONSUMER.CREATE.% CONSUMER.CREATE.%.* CONSUMER.DURABLE.CREATE.%.*"
	editConsumer   operation = createConsumer + " CONSUMER.CREATE.%.> CONSUMER.DELETE.%.*"
	changeConsumer operation = editConsumer + " CONSUMER.RESET.%.*"
	takeSnapshot   operation = "STREAM.SNAPSHOT.%"
	createStream   operation = "STREAM.CREATE.% STREAM.RESTORE.%"
	updateStream   operation = "STREAM.UPDATE.%"
	removeReplica  operation = "STREAM.PEER.REMOVE.%"
	purgeStream    operation = "STREAM.PURGE.%"
	deleteMessage  operation = "STREAM.MSG.DELETE.%"
	deleteStream   operation = "STREAM.DELETE.%"

	// moveStream can drop replicas. Cancelling a move also brings back the stream's previous settings.
	moveStream operation = "STREAM.PEER.EVACUATE.% STREAM.CANCEL_MOVE.%"

	// disturbConsumer can restart a consumer's deliveries, or make it lose its position.
	disturbConsumer operation = "CONSUMER.PAUSE.%.* CONSUMER.PEER.*.%.*"

	// writeBucket exists only in a site's API. The site forwards it to the subjects of buckets.
	writeBucket operation = "$KV.> $OBJ.>"

	// readSome reaches only the messages of one subject or consumer.
	readSome operation = "DIRECT.GET.%.> CONSUMER.CREATE.%.*.> CONSUMER.MSG.NEXT.%.*"
)

// endpointsOf returns the API endpoints of the operations on a stream, which can be wildcardName.
func endpointsOf(stream string, operations ...operation) (endpoints []string) {
	for _, o := range operations {
		for endpoint := range strings.SplitSeq(string(o), " ") {
			endpoints = append(endpoints, strings.Replace(endpoint, "%", stream, 1))
		}
	}
	return endpoints
}

// canPerform reports whether the client may request any of the operations on a stream, which can be wildcardName.
func (c client) canPerform(stream string, operations ...operation) Verdict {
	return c.canCallAPI(endpointsOf(stream, operations...)...)
}

// canSetUpCapturingStream reports whether the client could set up a stream that captures, copies or republishes subjects of its
// choice.
func (c client) canSetUpCapturingStream() Verdict {
	return min(Possibly, c.canPerform(wildcardName, createStream, updateStream))
}

// canPerformAtSite reports whether the client may request any of the operations on any stream of a site.
func (c client) canPerformAtSite(operations ...operation) Verdict {
	// These subjects match siteAPIPrefix too, but belong to the cluster.
	c = c.withDenied("$JS."+protocol.HubDomain+".>", apiPrefix+">", "$JS.ACK.>", "$JS.FC.>")
	return c.canPublish(withPrefix(siteAPIPrefix, endpointsOf(wildcardName, operations...))...)
}

// ackSubject returns the pattern of the ack subjects that the server gives the messages of a consumer.
func ackSubject(stream, consumer string) string {
	return "$JS.ACK." + stream + "." + consumer + ".*.*.*.*.*"
}

// longAckSubject returns the pattern of the second form of ack subject, which the server accepts too. It starts with the
// domain, which is "_" in the cluster, and a hash of the account's name.
func longAckSubject(stream, consumer string) string {
	return "$JS.ACK._.*." + stream + "." + consumer + ".*.*.*.*.>"
}

// ackSubjects returns both forms of a consumer's ack subjects.
func ackSubjects(stream, consumer string) []string {
	return []string{ackSubject(stream, consumer), longAckSubject(stream, consumer)}
}

// flowControlSubject returns the pattern of the subjects on which clients answer a push consumer's flow control.
func flowControlSubject(stream, consumer string) string {
	return "$JS.FC." + stream + "." + consumer + ".*"
}

// flowControlSubjects returns a consumer's flow control subjects, which have the same two forms as ack subjects.
func flowControlSubjects(stream, consumer string) []string {
	return []string{flowControlSubject(stream, consumer), "$JS.FC._.*." + stream + "." + consumer + ".*"}
}

// pullEndpoint returns the API endpoint that fetches messages from a pull consumer.
func pullEndpoint(stream, consumer string) string {
	return "CONSUMER.MSG.NEXT." + stream + "." + consumer
}

// resetEndpoint returns the API endpoint that moves a consumer to another position.
func resetEndpoint(stream, consumer string) string {
	return "CONSUMER.RESET." + stream + "." + consumer
}

func withPrefix(prefix string, subjects []string) []string {
	prefixed := slices.Clone(subjects)
	for i := range prefixed {
		prefixed[i] = prefix + prefixed[i]
	}
	return prefixed
}
