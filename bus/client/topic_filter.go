package client

import (
	"strings"

	"unibus.internal/bus"
)

// validateTopicFilter checks the syntax of SubscribeOptions.Topic.
func validateTopicFilter(s string) error {
	if s == "" || s == ">" {
		return nil
	}
	plain := strings.TrimSuffix(s, ".>")
	plain = strings.ReplaceAll(plain, "*", "x")
	if _, err := bus.ParseTopic(plain); err != nil {
		return err
	}
	for token := range strings.SplitSeq(s, ".") {
		if token != "*" && strings.ContainsRune(token, '*') {
			return bus.E(bus.Invalid, "in a topic filter, * must be a token of its own")
		}
	}
	return nil
}

// TopicMatches reports whether the filter selects the topic. The filter has the syntax
// of SubscribeOptions.Topic.
func TopicMatches(filter, topic string) bool {
	if filter == "" {
		return topic != replyTopicPrefix && !strings.HasPrefix(topic, replyTopicPrefix+".")
	}
	for {
		want, filterRest, filterGoesOn := strings.Cut(filter, ".")
		token, topicRest, topicGoesOn := strings.Cut(topic, ".")
		switch {
		case want == ">":
			return true
		case want != "*" && want != token:
			return false
		case !filterGoesOn || !topicGoesOn:
			return filterGoesOn == topicGoesOn
		}
		filter = filterRest
		topic = topicRest
	}
}
