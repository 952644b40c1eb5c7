package messaging

import (
	"context"
	"errors"
	"maps"
	"slices"
	"strings"

	"github.com/nats-io/nats.go"

	"unibus.internal/bus"
	"unibus.internal/bus/client"
	"unibus.internal/cli/unibusctl/term"
)

// requestSummary is the last line of `request --all --json`.
type requestSummary struct {
	Expected  int          `json:"expected"`
	Responded int          `json:"responded"`
	Failed    []bus.Handle `json:"failed"`  // machines whose response reports a failure
	Missing   []bus.Handle `json:"missing"` // machines that have not responded in time
}

// isExpected reports whether a member is a machine that receives live requests on a topic, and may respond to them.
func isExpected(m bus.MemberInfo, topic string) bool {
	return m.Machine && m.Status == bus.Present && m.UserStatus == bus.Active && !m.Expired && m.Role.MayPublish() &&
		m.Topics.Expand(m.Handle).MaySubscribe(topic)
}

// RequestAll sends a live request, prints the responses until every machine that may read its topic has responded, and then
// names those that have not.
func (t *Session) RequestAll(ctx context.Context, o RequestOptions) error {
	loadMembers := t.prefetchMembers(ctx, o.Room)
	return t.withRoom(ctx, o.Room, func(ctx context.Context, r *client.Room, _ *outageReporter) error {
		members, err := loadMembers()
		if bus.CodeOf(err) == bus.Unavailable { // withRoom has waited for the cluster meanwhile
			members, err = t.prefetchMembers(ctx, o.Room)()
		}
		if err != nil {
			return err
		}
		names, pending := newSyncMemberCache(t, r), map[bus.UserKey]bus.Handle{}
		names.cache.byKey = make(map[bus.UserKey]bus.MemberInfo, len(members))
		for _, m := range members {
			if names.cache.byKey[m.SignPub] = m; isExpected(m, o.Topic) && m.SignPub != t.API.Key() {
				pending[m.SignPub] = m.Handle
			}
		}
		if names.cache.byKey[t.API.Key()].Topics != nil { // the list hides the topics of the others, so some would not be expected
			return bus.E(bus.Forbidden, "you are limited to some topics of room %s, and cannot see which machines may respond", o.Room).
				WithHint("unibusctl request %s %s --count 0", o.Room, o.Topic)
		}
		if len(pending) == 0 {
			return bus.E(bus.NotFound, "no machine in room %s may respond to topic %s, so nothing was sent", o.Room, o.Topic).
				WithHint("unibusctl room members %s --machines", o.Room)
		}
		summary, err := t.collectResponses(ctx, r, o, names, pending)
		if err != nil {
			return err
		}
		return t.reportSummary(o.Room, summary)
	})
}

// prefetchMembers begins to load the members of a room, and returns a function that waits for them. Call that function at
// most once.
func (t *Session) prefetchMembers(ctx context.Context, id bus.RoomID) func() ([]bus.MemberInfo, error) {
	var members []bus.MemberInfo
	done := make(chan error, 1)
	go func() {
		ctx, cancel := t.WithTimeout(ctx, term.ReadTimeout)
		defer cancel()
		var err error
		members, err = t.API.Members(ctx, id, false)
		done <- err
	}()
	return func() ([]bus.MemberInfo, error) {
		err := <-done
		return members, err
	}
}

// collectResponses sends the request, and removes each machine that responds from pending. Other responses are printed, but
// not counted.
func (t *Session) collectResponses(
	ctx context.Context, r *client.Room, o RequestOptions, names *syncMemberCache, pending map[bus.UserKey]bus.Handle,
) (requestSummary, error) {
	summary := requestSummary{Expected: len(pending), Failed: []bus.Handle{}}
	opts := client.RequestOptions{Header: nats.Header{}, Idle: o.Idle}
	maps.Copy(opts.Header, o.Header)
	opts.Header.Set(bus.OneEachHeader, "true")
	waiting, cancel := t.WithTimeout(ctx, defaultRequestTimeout)
	defer cancel()
	for m, err := range r.RequestMany(waiting, o.Topic, o.Data, opts) {
		if errors.Is(err, client.ErrNoResponders) || errors.Is(err, context.DeadlineExceeded) {
			break
		}
		if err == nil {
			err = t.printResponse(ctx, m, names, false)
		}
		if err != nil {
			return summary, err
		}
		if m.Sender == (bus.UserKey{}) {
			t.Infof("WARNING: a response without a name counts for no machine, and further ones are dropped: unibusctl help requests")
		}
		handle, isPending := pending[m.Sender]
		if isPending && m.Err() != nil {
			summary.Failed = append(summary.Failed, handle)
		}
		if delete(pending, m.Sender); len(pending) == 0 {
			break
		}
	}
	slices.Sort(summary.Failed)
	summary.Responded = summary.Expected - len(pending)
	summary.Missing = append([]bus.Handle{}, slices.Sorted(maps.Values(pending))...)
	return summary, nil
}

// reportSummary prints the machines that have not responded. It returns an error unless all have responded with success.
func (t *Session) reportSummary(room bus.RoomID, s requestSummary) error {
	if t.JSON {
		if err := t.PrintJSONLine(s); err != nil {
			return err
		}
	} else if len(s.Missing) > 0 {
		var lines strings.Builder
		for _, handle := range s.Missing {
			lines.WriteString(string(handle) + " did not respond\n")
		}
		if err := t.PrintText(lines.String()); err != nil {
			return err
		}
	}
	machines := term.Pluralize(s.Expected, "machine")
	switch {
	case len(s.Missing) > 0:
		return bus.E(bus.Unavailable, "%d of %s did not respond", len(s.Missing), machines).
			WithHint("unibusctl room members %s --machines", room)
	case len(s.Failed) > 0:
		return bus.E(bus.Invalid, "%d of %s reported a failure", len(s.Failed), machines)
	}
	t.Infof("%d of %s responded", s.Responded, machines)
	return nil
}
