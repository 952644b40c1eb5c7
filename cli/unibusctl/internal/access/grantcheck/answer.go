package grantcheck

import (
	"slices"

	"unibus.internal/bus"
)

// Verdict says whether a client has some access. The values are ordered so that min means "and", and max means "or".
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

// Answer is a verdict, together with one way in which the client can get the access, such as creating a consumer.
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

// keepBest replaces a with way if way is more certain. A way works only if all its conditions hold, so its verdict is
// first lowered to that of the weakest condition.
func (a *Answer) keepBest(way Answer, conditions ...Verdict) {
	for _, condition := range conditions {
		way.Verdict = min(way.Verdict, condition)
	}
	if way.Verdict > a.Verdict {
		*a = way
	}
}

// as returns a copy of a with how as its description.
func (a Answer) as(how string) Answer {
	a.How = how
	return a
}

// byPublishing answers whether the client can publish to any of the subjects. how becomes the answer's description.
func (c client) byPublishing(how string, subjects ...string) Answer {
	return byAnyOf(how, "deny publishing to ", subjects, func(subject string) Verdict { return c.canPublish(subject) })
}

// byReceiving answers whether the client can receive any of the subjects. how becomes the answer's description.
func (c client) byReceiving(how string, subjects ...string) Answer {
	return byAnyOf(how, "deny subscribing to ", subjects, c.canReceive)
}

// byPerforming answers whether the client may request any of the operations on a stream. how becomes the answer's
// description.
func (c client) byPerforming(how, stream string, operations ...operation) Answer {
	return c.byPublishing(how, withPrefix(apiPrefix, endpointsOf(stream, operations...))...)
}

// byCallingWithFilter answers whether the client can reach the messages on subject through an API endpoint that ends in
// a subject filter. how becomes the answer's description.
func (c client) byCallingWithFilter(how, endpoint, subject string) Answer {
	// Denying only subject wouldn't be enough, because the client could ask for a wildcard that includes it.
	return Answer{Verdict: c.canCallAPIWithFilter(endpoint, subject), How: how, Remedy: "deny publishing to " + apiPrefix + endpoint + ".>"}
}

// byAnyOf returns an answer with the best verdict that canUse gives any of the subjects, and with how as its
// description. The remedy is remedyPrefix, followed by the subjects whose verdict isn't No.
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
