package grantcheck

// answerThroughSites returns whether and how the client could make a site (leaf node) act for it. A site has full access
// to the account, and we can't see its streams, so the answer is at most Possibly.
func (t *trace) answerThroughSites(c client) (answer Answer) {
	usingSite := Answer{Verdict: Possibly, How: "using JetStream at a site", Remedy: "deny publishing to " + siteAPIPrefix + ">"}

	// A stream or consumer that the client sets up at the site can copy or consume messages, and send to any subject.
	controlsSite := c.canPerformAtSite(createStream, updateStream, changeConsumer)

	switch {
	case t.verb == Read:
		// The site may already have a stream with the messages.
		readsAtSite := c.canPerformAtSite(getMessage, getDirectly, takeSnapshot, readSome)
		answer.keepBest(usingSite, max(controlsSite, readsAtSite), c.canGetReplies())
		answer.keepBest(t.byAckingAtSite(c), Possibly, c.canGetReplies())

		// The consumers through which a site copies a stream don't appear in the stream's list of consumers.
		if len(t.holdingStreams) > 0 {
			answer.keepBest(c.byReceiving("subscribing to the messages being copied to a site", mirrorDeliveries, sourceDeliveries), Possibly)
		}
	case t.verb == Write || len(t.holdingStreams) > 0: // otherwise there is nothing to delete
		answer.keepBest(usingSite, max(controlsSite, c.canPerformAtSite(writeBucket)))
	}
	return answer
}

// byAckingAtSite answers whether the client can fetch from a site's pull consumer with the acknowledgement +NXT. Ack
// subjects cross the leaf node connection, so permission to acknowledge for any stream that the cluster doesn't have is
// enough.
func (t *trace) byAckingAtSite(c client) Answer {
	for _, s := range t.streams {
		if s.Name != wildcardName {
			c = c.withDenied("$JS.ACK." + s.Name + ".>")
		}
	}
	return Answer{
		Verdict: c.canPublish("$JS.ACK.>"), How: "sending the acknowledgement +NXT to a consumer at a site",
		Remedy: "allow publishing to $JS.ACK subjects only for the cluster's own streams, as in $JS.ACK.STREAM.CONSUMER.>",
	}
}
