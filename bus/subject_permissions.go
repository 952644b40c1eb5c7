package bus

import (
	"fmt"
	"slices"
	"strings"

	"unibus.internal/bus/wire/lists"
)

// SubjectPermissions are the permissions in the credential of a connection. See natsperm.ForCredential.
type SubjectPermissions struct {
	Publish   SubjectPatterns `json:"publish"`
	Subscribe SubjectPatterns `json:"subscribe"`
	Responses Responses       `json:"responses,omitzero"`
}

// SubjectUse is a client's attempt to publish or subscribe.
type SubjectUse struct {
	Publish bool   // false: subscribe
	Subject string // valid; only a subscription may have wildcards
	Queue   string // the queue group of a subscription, if it has one
}

// SubjectDecision is what nats-server does with a [SubjectUse]. All fields but Allowed and AsResponse are about subscriptions.
type SubjectDecision struct {
	Allowed bool `json:"allowed" doc:"True if the action is allowed. Otherwise, the exit code is 1."`

	// AsResponse is set for a rejected message if the server would accept it as the response to a request with this
	// reply subject.
	AsResponse bool `json:"as_response,omitempty" doc:"True if a rejected message would be accepted as the reply to a request."`

	// LeftOut lists the subjects that an accepted subscription matches, but doesn't receive because they are denied.
	LeftOut []string `json:"left_out,omitempty" doc:"Matching subjects that the subscription won't receive."`
	// Unnamed lists the subjects that an accepted subscription receives although the allow list doesn't include them.
	// LeftOut still applies.
	Unnamed []string `json:"unnamed,omitempty" doc:"Subjects that the subscription will receive although they are outside the user's allowed patterns."`
	// ReceivedThrough is set for a rejected subscription. It is a wider subscription, if any, that the server accepts
	// and that receives some of the same messages.
	ReceivedThrough string `json:"received_through,omitempty" doc:"A wider subscription through which the user could get the messages, although this one is rejected."`
	// ThroughQueue is the queue group that ReceivedThrough needs, if the use names none. ReceivedThrough may then be the same
	// subject as that of the use.
	ThroughQueue string `json:"through_queue,omitempty" doc:"The queue group that the subscription in received_through must use."`
	// NewerServersDiffer is set for nats-server 2.15.3 if later ones decide the opposite of Allowed.
	NewerServersDiffer bool `json:"newer_servers_differ,omitempty" doc:"True if the answer applies to nats-server 2.15.3, and later versions do the opposite."`
}

// PatternLeak describes a subscribe pattern that ends in *, and through which nats-server 2.15.3 also delivers longer
// subjects.
type PatternLeak struct {
	Pattern      string   // such as orders.*
	Subscription string   // the subscription that receives the longer subjects, such as orders.>
	Subjects     []string // the leaked subjects, such as orders.*.*; deny rules still apply
}

// String returns a warning.
func (l PatternLeak) String() string {
	return fmt.Sprintf("the pattern %s also lets a subscription to %s receive %s, until the servers have nats-server 2.15.4",
		l.Pattern, l.Subscription, strings.Join(l.Subjects, " "))
}

func areSamePatterns[T ~string](a, b []T) bool {
	return slices.Equal(lists.SortedSet(a), lists.SortedSet(b))
}
