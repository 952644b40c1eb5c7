package wildcard

import (
	"strings"

	"unibus.internal/bus"
)

// MaxTopicTokens is the most tokens that [bus.ParseTopic] allows in a topic.
const MaxTopicTokens = 16

// IsValid reports whether each token of pattern is "*", a final ">", or a literal that isLiteral accepts. isLiteral is
// never called with an empty token or a wildcard.
func IsValid(pattern string, isLiteral func(token string) bool) bool {
	for {
		token, rest, hasMore := strings.Cut(pattern, ".")
		switch {
		case token == ">":
			return !hasMore
		case token == "", token != "*" && !isLiteral(token):
			return false
		case !hasMore:
			return true
		}
		pattern = rest
	}
}

// IsTopicPattern reports whether pattern is a topic in which any token may be * and the last one >.
func IsTopicPattern(pattern string) bool {
	return IsValid(pattern, IsTopicToken) && strings.Count(pattern, ".") < MaxTopicTokens
}

// IsTopicFilter is like IsTopicPattern, but a final > does not count as a token. A filter that is valid only for that reason
// is too long to match any topic, but the SDK has always accepted it, so consumers and scripts may have one.
func IsTopicFilter(filter string) bool {
	return IsValid(filter, IsTopicToken) && strings.Count(strings.TrimSuffix(filter, ".>"), ".") < MaxTopicTokens
}

// IsTopicToken reports whether token is valid as a single token of a topic.
func IsTopicToken(token string) bool {
	_, err := bus.ParseTopic(token)
	return err == nil && !strings.Contains(token, ".")
}
