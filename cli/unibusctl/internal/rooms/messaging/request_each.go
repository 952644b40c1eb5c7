package messaging

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"

	"unibus.internal/bus"
	"unibus.internal/bus/client"
	"unibus.internal/cli/unibusctl/internal/dialog"
)

// A request reaches everybody who subscribes to its topic, and no header could keep other clients from
// running it. So a request that goes to a few machines at a time uses a separate topic for each machine,
// and the servers enforce who may read it.

// maxBatch limits the requests that are open at once.
const maxBatch = 500

// BatchOptions controls how a request is sent to the machine users of a room, a few at a time.
type BatchOptions struct {
	Size          int // maximum number of open requests; 0: as many as possible
	StopOnFailure bool
}

// requestTarget is a machine user, with the topic of the request that is meant for it.
type requestTarget struct {
	bus.MemberInfo
	topic       string
	permissions *bus.TopicPermissions // with {handle} filled in
}

// RequestEach sends a separate request to each machine user of a room, in order of username. Each request's topic is
// o.Topic, with the username in place of bus.HandlePlaceholder. RequestEach prints the responses, and then lists the
// users that didn't respond.
func (s *Session) RequestEach(ctx context.Context, o RequestOptions, batch BatchOptions) error {
	return s.withRoom(ctx, o.Room, func(ctx context.Context, r *client.Room, _ *outageReporter) error {
		targets, err := s.loadTargets(ctx, o)
		if err != nil {
			return err
		}

		// Only topic permissions keep a machine user from running the requests that are meant for the others.
		if reader := findCrossReader(targets); reader != "" {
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

// loadTargets returns the machine users to which RequestEach sends a request, sorted by username. They are the room's
// active machine users that may publish and may read their own request's topic. It fails if there are none.
func (s *Session) loadTargets(ctx context.Context, o RequestOptions) (targets []requestTarget, err error) {
	ctx, cancel := s.WithTimeout(ctx, dialog.ReadTimeout)
	defer cancel()

	members, err := s.API.Members(ctx, o.Room, false /* include former members */)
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

		target := requestTarget{
			MemberInfo:  m,
			topic:       strings.ReplaceAll(o.Topic, bus.HandlePlaceholder, string(m.Handle)),
			permissions: m.Topics.Expand(m.Handle),
		}
		if !target.canRespond() {
			continue
		}
		if _, err := bus.ParseTopic(target.topic); err != nil {
			return nil, err
		}
		targets = append(targets, target)
	}

	if len(targets) == 0 {
		return nil, errNoMachines(o)
	}
	slices.SortFunc(targets, func(a, b requestTarget) int { return cmp.Compare(a.Handle, b.Handle) })
	return targets, nil
}

// canRespond reports whether the target is an active machine user that may read its request and publish a response.
func (t requestTarget) canRespond() bool {
	isConnectableMachine := t.Kind().MustRespond()
	isActive := t.UserStatus == bus.Active && !t.Expired && t.Status == bus.Present
	return isConnectableMachine && isActive && t.Role.MayPublish() && t.permissions.MaySubscribe(t.topic)
}

// findCrossReader returns a machine user whose permissions let it read a request meant for another target, or "" if
// there is none.
func findCrossReader(targets []requestTarget) bus.Handle {
	for _, reader := range targets {
		if slices.ContainsFunc(targets, func(other requestTarget) bool {
			return other.NKey != reader.NKey && reader.permissions.MaySubscribe(other.topic)
		}) {
			return reader.Handle
		}
	}
	return ""
}

// requestInBatches sends a request to each target, a few at a time, and adds up the results. At most batch.Size
// requests run at once, where 0 means maxBatch.
//
// It stops early after an error, or with batch.StopOnFailure after a failed or missing response. It then waits for the
// running requests, and reports the remaining targets as skipped.
func (s *Session) requestInBatches(
	ctx context.Context, r *client.Room, o RequestOptions, batch BatchOptions, targets []requestTarget,
) (total requestSummary, err error) {
	type outcome struct {
		requestSummary
		err error
	}
	total = requestSummary{Expected: len(targets), Failed: []bus.Handle{}, Missing: []bus.Handle{}}
	outcomes := make(chan outcome)
	maxRunning := min(cmp.Or(batch.Size, maxBatch), maxBatch)

	running := 0
	for {
		isStoppedByFailure := batch.StopOnFailure && len(total.Failed)+len(total.Missing) > 0
		isStopped := err != nil || ctx.Err() != nil || isStoppedByFailure

		// Fill the free slots.
		for !isStopped && running < maxRunning && len(targets) > 0 {
			target := targets[0]
			targets = targets[1:]
			running++
			go func() {
				summary, err := s.requestFromTarget(ctx, r, o, target)
				outcomes <- outcome{summary, err}
			}()
		}

		if running == 0 {
			break // nothing is running and nothing more could start, so we are done
		}

		// Wait for one request to finish.
		result := <-outcomes
		running--
		total.Responded += result.Responded
		total.Failed = append(total.Failed, result.Failed...)
		total.Missing = append(total.Missing, result.Missing...)
		err = cmp.Or(err, result.err)
	}

	slices.Sort(total.Failed)
	slices.Sort(total.Missing)
	for _, target := range targets {
		total.Skipped = append(total.Skipped, target.Handle)
	}
	return total, cmp.Or(err, ctx.Err())
}

// requestFromTarget sends the request on the target's own topic, and waits for that one user's response. After an error,
// the summary lists the user as missing.
func (s *Session) requestFromTarget(ctx context.Context, r *client.Room, o RequestOptions, target requestTarget) (requestSummary, error) {
	o.Topic = target.topic
	expected := map[string]bus.Handle{target.NKey: target.Handle}
	summary, err := s.collectResponses(ctx, r, o, expected)
	if err != nil {
		summary.Missing = []bus.Handle{target.Handle}
	}
	return summary, err
}
