package queues

import (
	"slices"
	"strconv"
	"strings"

	"unibus.internal/bus"
	"unibus.internal/bus/wire/protocol"
	"unibus.internal/bus/wire/wildcard"
)

// The nodes store three kinds of messages about a failed job, under the topic unibus.<kind>.<queue>.<sequence number>.
const (
	kindDead      = "dead"
	kindRetry     = "retry"
	kindDiscarded = "discarded"
)

func systemTopic(kind, queue, job string) string { return "unibus." + kind + "." + queue + "." + job }

func deadLetterTopic(queue string, seq uint64) string {
	return systemTopic(kindDead, queue, strconv.FormatUint(seq, 10))
}

// systemSubject returns the subject under which a room stores the nodes' messages with a topic.
func systemSubject(room bus.RoomID, topic string) string {
	return protocol.StoreSubject(room, bus.SystemKey(), topic)
}

// parseSystemSubject parses the subject of a message that the nodes have stored about a failed job, such as a dead
// letter. Its topic is unibus.<kind>.<queue>.<seq>. kind is "" for any other subject, including one on which a member
// has published, because the subject also names the sender.
func parseSystemSubject(room bus.RoomID, subject string) (kind, queue string, seq uint64) {
	rest, isSystem := strings.CutPrefix(subject, systemSubject(room, "unibus")+".")
	tokens := strings.Split(rest, ".")
	if !isSystem || len(tokens) != 3 {
		return "", "", 0
	}

	seq, err := strconv.ParseUint(tokens[2], 10, 64)
	if err != nil {
		return "", "", 0
	}
	return tokens[0], tokens[1], seq
}

// retryFilter returns the filter subject with which a queue takes its retries.
func retryFilter(room bus.RoomID, queue string) string {
	return systemSubject(room, protocol.RetryTopics(queue))
}

func matchesAny(filters []string, subject string) bool {
	return slices.ContainsFunc(filters, func(f string) bool { return wildcard.Overlaps(f, subject) })
}

// maxCountTerms limits the requests with which the jobs of a queue are counted.
const maxCountTerms = 64

// countTerms turns filters that may overlap into terms for counting, by inclusion and exclusion. Each term is a filter with a
// factor. Multiplying each term's number of messages by its factor, and adding the results, gives the number of messages that
// match any of filters. ok is false if that takes more than maxCountTerms terms.
func countTerms(filters []string) (terms map[string]int64, ok bool) {
	terms = map[string]int64{}
	for _, filter := range filters {
		// Add the filter, and subtract its overlap with each earlier term. For A and B, that gives A + B - (A and B).
		changes := map[string]int64{filter: 1}
		for earlier, factor := range terms {
			if both, overlap := wildcard.Intersect(earlier, filter); overlap {
				changes[both] -= factor
			}
		}

		for term, factor := range changes {
			terms[term] += factor
			if terms[term] == 0 {
				delete(terms, term)
			}
		}

		if len(terms) > maxCountTerms {
			return nil, false
		}
	}
	return terms, true
}
