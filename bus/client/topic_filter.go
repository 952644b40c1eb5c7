package client

import (
	"strings"

	"unibus.internal/bus"
	"unibus.internal/bus/wire/wildcard"
)

// validateTopicFilter checks the syntax of SubscribeOptions.Topic.
func validateTopicFilter(filter string) error {
	if filter == "" || wildcard.IsTopicFilter(filter) {
		return nil
	}

	// The filter is invalid. Find the most helpful error.
	for token := range strings.SplitSeq(filter, ".") {
		if token != "*" && strings.ContainsRune(token, '*') {
			return bus.E(bus.Invalid, "in a topic filter, * must be a token of its own")
		}
	}
	_, err := bus.ParseTopic(filter) // it isn't a valid topic either, and this error describes the syntax
	return err
}

// TopicMatches reports whether the filter selects the topic. The filter has the syntax
// of SubscribeOptions.Topic.
func TopicMatches(filter, topic string) bool {
	if filter == "" {
		return topic != replyTopicPrefix && !strings.HasPrefix(topic, replyTopicPrefix+".")
	}
	return wildcard.Matches(filter, topic)
}
