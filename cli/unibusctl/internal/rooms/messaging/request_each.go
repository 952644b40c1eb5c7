package messaging

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"

	"unibus.internal/bus"
	"unibus.internal/bus/client"
	"unibus.internal/cli/unibusctl/internal/term"
)

// A request reaches everybody who subscribes to its topic, and no header could keep other clients or earlier
// releases from running it. So a request that goes to a few machines at a time uses a separate topic for each
// machine, and the servers enforce who may read it.

// maxBatch limits the requests that are open at once.
const maxBatch = 500

// BatchOptions says how a request goes through the machines of a room.
type BatchOptions struct {
	Size          int // how many have a request at a time; 0: as many as possible
	StopOnFailure bool
}

// target is a machine with the topic of its request.
type target struct {
	bus.MemberInfo
	topic  string
	topics *bus.TopicPermissions // with {handle} filled in
}

// RequestEach sends each machine a request of its own, under o.Topic with the machine's handle for bus.HandlePlaceholder. It
// goes by the order of the handles, and prints like RequestAll.
func (s *Session) RequestEach(ctx context.Context, o RequestOptions, batch BatchOptions) error {
	return s.withRoom(ctx, o.Room, func(ctx context.Context, r *client.Room, _ *outageReporter) error {
		targets, err := s.loadTargets(ctx, o)
		if err != nil {
			return err
		}
		if reader := findReaderOfOthers(targets); reader != "" {
			err := s.Confirm(fmt.Sprintf("machine user %s can read other machines' topics, and could receive their requests too. Send anyway?", reader))
			if err != nil {
				return fmt.Errorf("machine user %s lacks topic permissions of its own, and could run every request meant for other machines: %w", reader, err)
			}
		}
		summary, err := s.requestInBatches(ctx, r, o, batch, targets)
		reportErr := s.reportSummary(o.Room, summary) // also after an error, because some machines have acted
		return cmp.Or(err, reportErr)
	})
}

// loadTargets returns the active machines that write in the room and may read their own topic. It fails if there are none.
func (s *Session) loadTargets(ctx context.Context, o RequestOptions) (targets []target, err error) {
	ctx, cancel := s.WithTimeout(ctx, term.ReadTimeout)
	defer cancel()
	members, err := s.API.Members(ctx, o.Room, false)
	if err != nil {
		return nil, err
	}
	for _, m := range members {
		if m.SignPub == s.API.Key() {
			if m.Topics != nil { // a limited member does not see the topics of other members
				return nil, bus.E(bus.Forbidden, "cannot list the machine users that could respond, because you are limited to some topics of room %s", o.Room)
			}
			continue
		}
		to := target{m, strings.ReplaceAll(o.Topic, bus.HandlePlaceholder, string(m.Handle)), m.Topics.Expand(m.Handle)}
		isActive := m.UserStatus == bus.Active && !m.Expired && m.Status == bus.Present
		if !m.Kind().MustRespond() || !isActive || !m.Role.MayPublish() || !to.topics.MaySubscribe(to.topic) {
			continue
		}
		if _, err := bus.ParseTopic(to.topic); err != nil {
			return nil, err
		}
		targets = append(targets, to)
	}
	if len(targets) == 0 {
		return nil, errNoMachines(o)
	}
	slices.SortFunc(targets, func(a, b target) int { return cmp.Compare(a.Handle, b.Handle) })
	return targets, nil
}

// findReaderOfOthers returns a machine that may read the request for another machine, or "".
func findReaderOfOthers(targets []target) bus.Handle {
	for _, reader := range targets {
		if slices.ContainsFunc(targets, func(to target) bool { return to.NKey != reader.NKey && reader.topics.MaySubscribe(to.topic) }) {
			return reader.Handle
		}
	}
	return ""
}

// requestInBatches starts the next request whenever a request has ended. After an error, or a machine's failure that is to
// stop the batch, it starts no more requests and only waits for the open ones.
func (s *Session) requestInBatches(
	ctx context.Context, r *client.Room, o RequestOptions, batch BatchOptions, targets []target,
) (total requestSummary, err error) {
	type outcome struct {
		requestSummary
		err error
	}
	total = requestSummary{Expected: len(targets), Failed: []bus.Handle{}, Missing: []bus.Handle{}}
	outcomes := make(chan outcome)
	size := min(cmp.Or(batch.Size, maxBatch), maxBatch)
	for open := 0; ; open-- {
		isStoppedByFailure := batch.StopOnFailure && len(total.Failed)+len(total.Missing) > 0
		isStopped := err != nil || ctx.Err() != nil || isStoppedByFailure
		for ; !isStopped && open < size && len(targets) > 0; open++ {
			to := targets[0]
			targets = targets[1:]
			one := o
			one.Topic = to.topic
			go func() {
				summary, err := s.collectResponses(ctx, r, one, map[string]bus.Handle{to.NKey: to.Handle})
				if err != nil {
					summary.Missing = []bus.Handle{to.Handle}
				}
				outcomes <- outcome{summary, err}
			}()
		}
		if open == 0 {
			break
		}
		one := <-outcomes
		total.Responded += one.Responded
		total.Failed = append(total.Failed, one.Failed...)
		total.Missing = append(total.Missing, one.Missing...)
		err = cmp.Or(err, one.err)
	}
	slices.Sort(total.Failed)
	slices.Sort(total.Missing)
	for _, to := range targets {
		total.Skipped = append(total.Skipped, to.Handle)
	}
	return total, cmp.Or(err, ctx.Err())
}
