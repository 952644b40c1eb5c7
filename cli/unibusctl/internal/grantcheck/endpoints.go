package grantcheck

import "strings"

const apiPrefix = "$JS.API."

// operation lists the JetStream API endpoints that do one thing. % stands for the stream's name.
type operation string

const (
	getMessage     operation = "STREAM.MSG.GET.%"
	getDirectly    operation = "DIRECT.GET.%"
	createConsumer operation = "CONSUMER.CREATE.% CONSUMER.CREATE.%.* CONSUMER.DURABLE.CREATE.%.*"
	changeConsumer operation = createConsumer + " CONSUMER.CREATE.%.> CONSUMER.DELETE.%.* CONSUMER.RESET.%.*"
	takeSnapshot   operation = "STREAM.SNAPSHOT.%"
	createStream   operation = "STREAM.CREATE.% STREAM.RESTORE.%"
	updateStream   operation = "STREAM.UPDATE.%"
	removeReplica  operation = "STREAM.PEER.REMOVE.%"
	purgeStream    operation = "STREAM.PURGE.%"
	deleteMessage  operation = "STREAM.MSG.DELETE.%"
	deleteStream   operation = "STREAM.DELETE.%"

	// readSome reaches only the messages of one subject or consumer.
	readSome operation = "DIRECT.GET.%.> CONSUMER.CREATE.%.*.> CONSUMER.MSG.NEXT.%.*"
)

// canPerform reports whether the client may request any of the operations on a stream, which can be wildcardName.
func (c client) canPerform(stream string, operations ...operation) (v Verdict) {
	for _, o := range operations {
		for endpoint := range strings.SplitSeq(string(o), " ") {
			v = max(v, c.canCallAPI(strings.Replace(endpoint, "%", stream, 1)))
		}
	}
	return v
}

// canSetUpCapturingStream reports whether the client could set up a stream that captures, copies or republishes subjects of its
// choice.
func (c client) canSetUpCapturingStream() Verdict {
	return min(Possibly, c.canPerform(wildcardName, createStream, updateStream))
}
