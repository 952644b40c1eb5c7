package client

import (
	"strings"

	"unibus.internal/bus"
	"unibus.internal/bus/internal/wildcard"
)

// validateTopicFilter checks the syntax of SubscribeOptions.Topic.
func validateTopicFilter(s string) error {
	if s == "" || wildcard.IsTopicFilter(s) {
		return nil
	}
	for token := range strings.SplitSeq(s, ".") {
		if token != "*" && strings.ContainsRune(token, '*') {
			return bus.E(bus.Invalid, "in a topic filter, * must be a token of its own")
		}
	}
	_, err := bus.ParseTopic(s) // it is no topic either, and this error says what one is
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
