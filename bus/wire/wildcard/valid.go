package wildcard

import "strings"

// The limits of a topic.
const (
	MaxTopicTokens      = 16
	MaxTopicTokenLength = 64
)

// IsValid reports whether each token of pattern is *, a final >, or a text that isLiteral accepts. isLiteral is never
// called for an empty token or a wildcard.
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

// IsTopicToken reports whether token is 1 to 64 of a-z A-Z 0-9 _ -.
func IsTopicToken(token string) bool {
	for i := range len(token) {
		c := token[i]
		isLetter := ('a' <= c && c <= 'z') || ('A' <= c && c <= 'Z')
		isDigit := '0' <= c && c <= '9'
		if !isLetter && !isDigit && c != '_' && c != '-' {
			return false
		}
	}
	return token != "" && len(token) <= MaxTopicTokenLength
}
