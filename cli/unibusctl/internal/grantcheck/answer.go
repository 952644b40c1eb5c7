package grantcheck

import (
	"slices"

	"unibus.internal/bus"
)

// Verdict is ordered so that min means "and", and max means "or".
type Verdict int

// The verdicts. See the package comment for what they promise.
const (
	No Verdict = iota
	Possibly
	Yes
)

func (v Verdict) String() string { return [...]string{"no", "possibly", "yes"}[v] }

// MarshalText returns the verdict as a word.
func (v Verdict) MarshalText() ([]byte, error) { return []byte(v.String()), nil }

func yesIf(condition bool) Verdict {
	if condition {
		return Yes
	}
	return No
}

// yesOrPossibly returns Yes if condition is true, and otherwise Possibly.
func yesOrPossibly(condition bool) Verdict { return max(Possibly, yesIf(condition)) }

// Answer is a verdict with one way to do it.
type Answer struct {
	Verdict Verdict `json:"answer" doc:"Either yes or possibly."`
	How     string  `json:"how,omitempty" doc:"How they can get the access."`

	// Remedy is the change of permissions that closes this way, such as "deny publishing to orders.>". There may be
	// other ways.
	Remedy string `json:"remedy,omitempty" doc:"A change of permissions that closes this route. There may be other routes."`

	// Through is set if the way starts in another account, with which the messages are shared. Remedy then applies to
	// the permissions in that account.
	Through bus.AppAccount `json:"through_account,omitempty" doc:"The other account in which the route starts, if any. The remedy then applies to that account."`
}

// keepBest offers a way to do something. That way needs all the conditions, so it is as certain as the weakest of them,
// and of its own verdict. It replaces a only if it is more certain than a.
func (a *Answer) keepBest(way Answer, conditions ...Verdict) {
	for _, condition := range conditions {
		way.Verdict = min(way.Verdict, condition)
	}
	if way.Verdict > a.Verdict {
		*a = way
	}
}

// as returns the same way under another description.
func (a Answer) as(how string) Answer {
	a.How = how
	return a
}

// byPublishing returns the way called how, which is open if the client can publish to any of the subjects.
func (c client) byPublishing(how string, subjects ...string) Answer {
	return byAnyOf(how, "deny publishing to ", subjects, func(subject string) Verdict { return c.canPublish(subject) })
}

// byReceiving returns the way called how, which is open if the client can receive any of the subjects.
func (c client) byReceiving(how string, subjects ...string) Answer {
	return byAnyOf(how, "deny subscribing to ", subjects, c.canReceive)
}

// byPerforming returns the way called how, which is open if the client may request any of the operations on a stream.
func (c client) byPerforming(how, stream string, operations ...operation) Answer {
	return c.byPublishing(how, withPrefix(apiPrefix, endpointsOf(stream, operations...))...)
}

// byCallingWithFilter returns the way called how, which is open if the client can get at the messages on subject through
// an API endpoint that takes a subject filter at its end.
func (c client) byCallingWithFilter(how, endpoint, subject string) Answer {
	// Denying only subject wouldn't be enough, because the client could ask for a wildcard that includes it.
	return Answer{Verdict: c.canCallAPIWithFilter(endpoint, subject), How: how, Remedy: "deny publishing to " + apiPrefix + endpoint + ".>"}
}

// byAnyOf returns the way called how, which is open if canUse accepts any of the subjects. Its remedy is remedyPrefix,
// followed by the accepted subjects.
func byAnyOf(how, remedyPrefix string, subjects []string, canUse func(subject string) Verdict) Answer {
	best := No
	var usable []string
	for _, subject := range subjects {
		if v := canUse(subject); v != No && !slices.Contains(usable, subject) {
			best = max(best, v)
			usable = append(usable, subject)
		}
	}

	if best == No {
		return Answer{}
	}
	return Answer{Verdict: best, How: how, Remedy: remedyPrefix + joinWithAnd(usable)}
}
