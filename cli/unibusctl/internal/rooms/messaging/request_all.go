package messaging

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/nats-io/nats.go"

	"unibus.internal/bus"
	"unibus.internal/bus/client"
	"unibus.internal/bus/wire/protocol"
	"unibus.internal/cli/unibusctl/internal/dialog"
	"unibus.internal/internal/wording"
)

// requestSummary is the last line of `request --all --json`.
type requestSummary struct {
	Expected  int          `json:"expected"`
	Responded int          `json:"responded"`
	Failed    []bus.Handle `json:"failed" doc:"The usernames of responders that reported an error."`
	Missing   []bus.Handle `json:"missing" doc:"The usernames of those that didn't reply in time."`
	Skipped   []bus.Handle `json:"skipped,omitempty" doc:"The machine users that weren't sent the request, because --batch stopped early."`
}

// RequestAll sends a live request, prints the responses until every machine user that may read its topic has responded,
// and then lists those that have not. It returns an error unless all of them report success.
func (s *Session) RequestAll(ctx context.Context, o RequestOptions) error {
	// Load the expected responders in the background while the connection is being made.
	var pending map[string]bus.Handle
	loaded := make(chan error, 1)
	go func() {
		var err error
		pending, err = s.loadExpectedResponders(ctx, o)
		loaded <- err
	}()

	return s.withRoom(ctx, o.Room, func(ctx context.Context, r *client.Room, _ *outageReporter) error {
		err := <-loaded
		if bus.CodeOf(err) == bus.Unavailable { // try again, because withRoom has waited for the cluster meanwhile
			pending, err = s.loadExpectedResponders(ctx, o)
		}
		if err != nil {
			return err
		}

		summary, err := s.collectResponses(ctx, r, o, pending)
		if err != nil {
			return err
		}
		return s.reportSummary(o.Room, summary)
	})
}

// loadExpectedResponders returns the usernames of the machine users that should respond to a request, by nkey. It fails
// if there are none.
func (s *Session) loadExpectedResponders(ctx context.Context, o RequestOptions) (map[string]bus.Handle, error) {
	ctx, cancel := s.WithTimeout(ctx, dialog.ReadTimeout)
	defer cancel()

	machines, err := s.API.Responders(ctx, o.Room, o.Topic)
	if err != nil {
		return nil, err
	}

	expected := make(map[string]bus.Handle, len(machines))
	for _, m := range machines {
		expected[m.NKey] = m.Handle
	}
	delete(expected, s.API.Key().NKey()) // the requester doesn't respond to itself
	if len(expected) == 0 {
		return nil, errNoMachines(o)
	}
	return expected, nil
}

func errNoMachines(o RequestOptions) error {
	return bus.E(bus.NotFound, "no machine in room %s may respond to topic %s, so nothing was sent "+
		"(--all needs machine users with access to the topic)", o.Room, o.Topic).
		WithHint("unibusctl room members %s --machines", o.Room)
}

// collectResponses sends one request to a room and prints the responses, until every expected machine user has
// responded or the time is up. pending maps the nkeys of the expected users to their usernames, and each is removed on
// responding. Responses from anyone else are printed, but not counted in the summary.
func (s *Session) collectResponses(
	ctx context.Context, r *client.Room, o RequestOptions, pending map[string]bus.Handle,
) (requestSummary, error) {
	summary := requestSummary{Expected: len(pending), Failed: []bus.Handle{}}
	opts := client.RequestOptions{Header: nats.Header{}, Idle: o.Idle}
	maps.Copy(opts.Header, o.Header)

	// Ask the node that relays the responses to pass on only the first of each responder, and only one anonymous
	// response.
	opts.Header.Set(protocol.OneEachHeader, "true")

	// senderNames finds the username to print for a response. Its map normally appears with the first lookup. Create it
	// now, so that the loop can add the names that we already know.
	senderNames := newSyncMemberCache(s, r)
	senderNames.cache.byKey = make(map[bus.UserKey]bus.MemberInfo)

	waitCtx, cancel := s.WithTimeout(ctx, defaultRequestTimeout)
	defer cancel()
	for m, err := range r.RequestMany(waitCtx, o.Topic, o.Data, opts) {
		if errors.Is(err, client.ErrNoResponders) || errors.Is(err, context.DeadlineExceeded) {
			break // whoever is still pending is reported as missing
		}
		if err != nil {
			return summary, err
		}

		// The relaying node puts the responder's nkey into this header. m.Sender is the responder's key in the form
		// that the name cache uses.
		nkey := m.Header.Get(protocol.ResponderHeader)
		handle, isPending := pending[nkey]
		if isPending {
			senderNames.cache.byKey[m.Sender] = bus.MemberInfo{Handle: handle} // saves a lookup
		}
		if err := s.printResponse(ctx, m, senderNames, false /* payloadOnly */); err != nil {
			return summary, err
		}
		if nkey == "" { // the node drops any further ones, as requested above
			s.Infof("WARNING: a response didn't identify its sender, so it isn't counted for any machine. Further anonymous responses " +
				"are dropped. See: unibusctl help requests")
		}

		if isPending && m.Err() != nil {
			summary.Failed = append(summary.Failed, handle)
		}
		delete(pending, nkey)
		if len(pending) == 0 {
			break
		}
	}

	slices.Sort(summary.Failed)
	summary.Responded = summary.Expected - len(pending)
	summary.Missing = append([]bus.Handle{}, slices.Sorted(maps.Values(pending))...)
	return summary, nil
}

// reportSummary prints which machine users didn't respond to a request or were skipped. It returns an error if any user
// didn't respond or reported a failure.
func (s *Session) reportSummary(room bus.RoomID, summary requestSummary) error {
	if s.Invoked().JSON {
		if err := s.PrintJSONLine(summary); err != nil {
			return err
		}
	} else if len(summary.Missing)+len(summary.Skipped) > 0 {
		var lines strings.Builder
		for _, handle := range summary.Missing {
			lines.WriteString(string(handle) + " did not respond\n")
		}
		for _, handle := range summary.Skipped {
			lines.WriteString(string(handle) + " was skipped\n")
		}
		if err := s.PrintText(lines.String()); err != nil {
			return err
		}
	}

	machines := wording.Pluralize(summary.Expected, "machine")
	skipped := ""
	if len(summary.Skipped) > 0 {
		skipped = fmt.Sprintf("; %d skipped", len(summary.Skipped))
	}
	switch {
	case len(summary.Missing) > 0:
		return bus.E(bus.Unavailable, "%d of %s did not respond%s", len(summary.Missing), machines, skipped).
			WithHint("as an owner: unibusctl room members %s --machines --presence", room)
	case len(summary.Failed) > 0:
		return bus.E(bus.Invalid, "%d of %s reported a failure%s", len(summary.Failed), machines, skipped)
	}
	s.Infof("%d of %s responded%s", summary.Responded, machines, skipped)
	return nil
}
