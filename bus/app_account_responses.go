package bus

import (
	"cmp"
	"fmt"
	"strconv"
	"strings"
	"time"
)

// Responses corresponds to nats-server's allow_responses: a user who receives a message may publish to its reply
// subject. The sender chooses that subject, and no deny rule applies to it. The zero value allows no responses.
type Responses struct {
	Max       int   `json:"max" doc:"How many replies the user may send to each request, or -1 for no limit."`
	TTLMillis int64 `json:"ttl_ms" doc:"How long after a request the user may reply, in milliseconds, or -1 for no limit."`
}

// UnlimitedResponses is the value of a field of [Responses] that sets no limit.
const UnlimitedResponses = -1

const (
	maxResponses    = 1<<31 - 1
	maxResponseTime = 365 * 24 * time.Hour

	defaultResponseTime = 2 * time.Minute // nats-server's default
)

// NewResponses allows count responses to each request within ttl. As in nats-server, 0 selects the default of 1
// response or 2 minutes, and a negative value means no limit.
func NewResponses(count int, ttl time.Duration) Responses {
	r := Responses{Max: max(cmp.Or(count, 1), UnlimitedResponses), TTLMillis: UnlimitedResponses}
	if ttl >= 0 {
		r.TTLMillis = max(cmp.Or(ttl, defaultResponseTime).Milliseconds(), 1)
	}
	return r
}

// ParseResponses parses a response limit of the form COUNT/TIME, such as 1/2m. Either part may be "unlimited".
func ParseResponses(s string) (Responses, error) {
	countText, timeText, _ := strings.Cut(s, "/")

	// Both parsers return 0 for text that isn't a number or duration. That is accepted only for "unlimited".
	count, _ := strconv.Atoi(countText)
	ttl, _ := ParseDuration(timeText)
	isCountValid := count > 0 || countText == "unlimited"
	isTimeValid := ttl >= time.Millisecond || timeText == "unlimited"
	if !isCountValid || !isTimeValid {
		return Responses{}, E(Invalid, "invalid response limit %s: write COUNT/TIME, such as 1/2m or unlimited/30s", QuoteInput(s))
	}

	r := NewResponses(cmp.Or(count, UnlimitedResponses), cmp.Or(ttl, UnlimitedResponses)) // 0 can only mean "unlimited" here
	return r, r.validate()
}

// IsZero reports whether r allows no responses.
func (r Responses) IsZero() bool { return r == Responses{} }

// TTL returns the time for responding. It is negative if there is no limit.
func (r Responses) TTL() time.Duration { return time.Duration(r.TTLMillis) * time.Millisecond }

// Text formats r as COUNT/TIME, the form that ParseResponses reads. It returns "" for the zero value.
func (r Responses) Text() string {
	if r.IsZero() {
		return ""
	}

	count, ttl := "unlimited", "unlimited"
	if r.Max > 0 {
		count = strconv.Itoa(r.Max)
	}
	if r.TTLMillis > 0 {
		ttl = BriefDuration(r.TTL())
	}
	return count + "/" + ttl
}

// String describes r in words, such as "1 response within 2m to any subject that a caller names".
func (r Responses) String() string {
	text := fmt.Sprintf("%d responses", r.Max)
	switch r.Max {
	case 0:
		return "no responses"
	case 1:
		text = "1 response"
	case UnlimitedResponses:
		text = "unlimited responses"
	}

	if r.TTLMillis > 0 {
		text += " within " + BriefDuration(r.TTL())
	}
	return text + " to any subject that a caller names"
}

func (r Responses) validate() error {
	isWithin := func(n, most int64) bool { return n == UnlimitedResponses || (n >= 1 && n <= most) }
	if r.IsZero() || (isWithin(int64(r.Max), maxResponses) && isWithin(r.TTLMillis, maxResponseTime.Milliseconds())) {
		return nil
	}
	return E(Invalid, "a response limit needs a count from 1 to %d and a time from 1 ms to 365 days; either can be unlimited", maxResponses)
}
