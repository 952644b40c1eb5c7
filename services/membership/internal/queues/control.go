package queues

import (
	"cmp"
	"context"
	"errors"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"unibus.internal/bus"
	"unibus.internal/bus/stream"
)

// This file pauses and purges queues, and lists and deletes consumers. The API decides who may.

// Guard checks the caller's right again before one write of a request. A change that takes this right away is not
// confirmed until release is called.
type Guard func() (release func(), err error)

func (g Guard) do(write func() error) error {
	release, err := g()
	if err != nil {
		return err
	}
	defer release()
	return write()
}

// withRetries repeats call through an election, until it succeeds, is refused with a *bus.Error, or ctx ends.
func withRetries[T any](ctx context.Context, s *Service, room bus.RoomID, call func(serverAPI) (T, error)) (out T, err error) {
	api := s.api.Load()
	switch {
	case s.cfg.View.Level() < stream.Level8:
		return out, requireLevel(s.cfg.View.Level(), stream.Level8, "queues and consumers")
	case api == nil:
		return out, bus.E(bus.Unavailable, "this node's JetStream gateway is not connected to "+
			"nats-server yet; try again").WithHint("unibusctl cluster status")
	}
	for {
		out, err = call(*api)
		_, isOurs := errors.AsType[*bus.Error](err)
		refusal, _ := errors.AsType[*jetstream.APIError](err)
		switch {
		case err == nil, isOurs:
			return out, err
		case refusal != nil && refusal.Code == http.StatusBadRequest:
			return out, bus.E(bus.Conflict, "nats-server refuses this: %s", refusal.Description)
		case stream.Pause(ctx, retryInterval) != nil:
			return out, bus.E(bus.Unavailable, "the consumers of room %s do not respond: %w", room, err).WithHint("unibusctl cluster status")
		}
	}
}

func requireLevel(has, need stream.Level, what string) error {
	if has >= need {
		return nil
	}
	return bus.E(bus.Conflict, "%s need a cluster of level %d (the storage format version), but this one is at level %d", what, need, has).
		WithHint("unibusctl cluster rollout finish")
}

// withQueue is withRetries for a call about one queue.
func withQueue[T any](ctx context.Context, s *Service, id queueID, call func(serverAPI, queueID, *jetstream.ConsumerInfo) (T, error)) (T, error) {
	return withRetries(ctx, s, id.room, func(api serverAPI) (out T, err error) {
		info, err := api.consumerInfo(ctx, id)
		if isGone(err) { // a starting server reports a queue as missing until it has loaded it
			if ids, err := api.queueIDs(ctx, id.room); err == nil && !slices.Contains(ids, id) {
				return out, bus.E(bus.NotFound, "room %s has no queue %s", id.room, id.name).WithHint("unibusctl queue list %s", id.room)
			}
		}
		if err != nil {
			return out, err
		}
		return call(api, id, info)
	})
}

// ownerPause is how long a queue stays paused if nobody resumes it. nats-server has no pause without an end.
const ownerPause = 100 * 365 * 24 * time.Hour

// SetPaused stops or resumes the deliveries of a queue, and returns when that has taken effect. already reports that the queue
// was in that state before.
func (s *Service) SetPaused(ctx context.Context, room bus.RoomID, name string, paused bool, guard Guard) (already bool, err error) {
	var until time.Time
	if paused {
		until = s.cfg.Now().Add(ownerPause)
	}
	already = true
	_, err = withQueue(ctx, s, queueID{room, name}, func(api serverAPI, id queueID, info *jetstream.ConsumerInfo) (_ struct{}, err error) {
		if isPausedByOwner(info) == paused {
			return struct{}{}, nil
		}
		already = false
		if err := guard.do(func() error { return api.pause(ctx, id, until) }); err != nil {
			return struct{}{}, err
		}
		_, err = awaitInfo(ctx, api, id, func(info *jetstream.ConsumerInfo) bool { return isPausedByOwner(info) == paused })
		return struct{}{}, err
	})
	return already, err
}

// awaitInfo returns the info of a queue as soon as it shows a change. The server responds to a change as soon as it has
// proposed it, but the queue's leader applies it only later.
func awaitInfo(ctx context.Context, api serverAPI, id queueID, shows func(*jetstream.ConsumerInfo) bool) (*jetstream.ConsumerInfo, error) {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	for {
		info, err := api.consumerInfo(ctx, id)
		if err != nil || shows(info) {
			return info, err
		}
		if stream.Pause(ctx, pausePollInterval) != nil {
			return nil, errors.New("the queue has not applied the change")
		}
	}
}

// Purge finishes all jobs of a queue without running them, and returns their number. Other queues still get them, and the dead
// letters stay. A worker that has one of the jobs goes on, and its result is ignored.
func (s *Service) Purge(ctx context.Context, room bus.RoomID, name string, guard Guard) (purged uint64, err error) {
	var through uint64
	isCounted := false // a repetition must not purge the jobs that have come since
	return withQueue(ctx, s, queueID{room, name}, func(api serverAPI, id queueID, info *jetstream.ConsumerInfo) (uint64, error) {
		if !canRewind(info) {
			return 0, cannotPurgeError(id, info)
		}
		if !isCounted {
			state, err := api.streamState(ctx, room)
			if err != nil {
				return 0, err
			}
			through = state.LastSeq
			purged = info.NumPending + uint64(info.NumAckPending)
			isCounted = true
		}
		if err := guard.do(func() error { return rewind(ctx, api, room, info, through+1) }); err != nil {
			return 0, err
		}
		s.report(id, jobReport{Seq: through, Kind: reportPurged})
		return purged, nil
	})
}

// cannotPurgeError says how to replace a queue that the server cannot move. The command repeats all settings: with the default topics, the new
// queue would get none of the later jobs.
func cannotPurgeError(id queueID, info *jetstream.ConsumerInfo) error {
	err := bus.E(bus.Conflict, "nats-server cannot purge queue %s, because of the deliver policy that it was created with. To skip "+
		"its jobs, recreate the queue and restart its workers", id.name)
	q := describeSettings(id, info)
	if q.Custom || info.Config.AckWait%time.Second != 0 {
		return err.WithHint("unibusctl queue delete %s %s; then let its NATS client create it again, with the deliver policy new", id.room, id.name)
	}
	var settings []string
	for _, topic := range q.Topics {
		settings = append(settings, "--topic", topic)
	}
	maxDeliver := "unlimited"
	if q.MaxDeliver > 0 {
		maxDeliver = strconv.Itoa(q.MaxDeliver)
	}
	return err.WithHint("unibusctl queue delete %s %s && unibusctl queue create %s %s --from now %s --max-deliver %s --ack-wait %s --max-pending %d",
		id.room, id.name, id.room, id.name, settings, maxDeliver, bus.BriefDuration(info.Config.AckWait), q.MaxAckPending)
}

// maxParallelInfos limits the requests that Consumers has in flight.
const maxParallelInfos = 16

// Consumers returns the queues of a room and the consumers of its members, sorted by user and name.
func (s *Service) Consumers(ctx context.Context, room bus.RoomID) ([]bus.ConsumerInfo, error) {
	return withRetries(ctx, s, room, func(api serverAPI) ([]bus.ConsumerInfo, error) {
		names, err := api.consumerNames(ctx, room)
		if err != nil {
			return nil, err
		}
		names = slices.DeleteFunc(names, func(name string) bool { return !strings.Contains(name, "~") }) // leave out the consumers of the services
		all := make([]bus.ConsumerInfo, len(names))
		slots := make(chan struct{}, maxParallelInfos)
		var requests sync.WaitGroup
		for i, name := range names {
			slots <- struct{}{}
			requests.Go(func() {
				defer func() { <-slots }()
				all[i] = s.describeConsumer(ctx, api, room, name)
			})
		}
		requests.Wait()
		slices.SortFunc(all, func(a, b bus.ConsumerInfo) int {
			return cmp.Or(cmp.Compare(a.Handle, b.Handle), cmp.Compare(a.Name, b.Name))
		})
		return all, nil
	})
}

func (s *Service) describeConsumer(ctx context.Context, api serverAPI, room bus.RoomID, fullName string) bus.ConsumerInfo {
	owner, name, _ := strings.Cut(fullName, "~")
	out := bus.ConsumerInfo{Name: name, Kind: bus.ConsumerQueue}
	if user, err := bus.ParseUserKey(owner); err == nil {
		out.Kind = bus.ConsumerDurable
		out.NKey = user.NKey()
		out.Handle = s.cfg.View.State().Person(user).Handle
	}
	info, err := api.infoOf(ctx, bus.RoomStream(room)+"."+fullName)
	if err != nil {
		out.Silent = true
		return out
	}
	if info.Config.Durable == "" {
		out.Kind = bus.ConsumerEphemeral
	}
	out.Lag = info.NumPending
	out.Unacked = info.NumAckPending
	if at := info.Delivered.Last; at != nil {
		out.LastAt = new(at.UTC())
	}
	return out
}

// DeleteConsumer deletes a consumer of a member, or a queue if user is zero. name is the name that its clients use.
func (s *Service) DeleteConsumer(ctx context.Context, room bus.RoomID, user bus.UserKey, name string, guard Guard) error {
	fullName := string(room) + "~" + name
	if user != (bus.UserKey{}) {
		fullName = user.NKey() + "~" + name
	}
	wasSent := false
	_, err := withRetries(ctx, s, room, func(api serverAPI) (_ struct{}, err error) {
		names, err := api.consumerNames(ctx, room)
		switch exists := slices.Contains(names, fullName); {
		case err != nil, !exists && wasSent:
		case !exists:
			err = bus.E(bus.NotFound, "room %s has no such consumer", room).WithHint("unibusctl consumer list %s", room)
		default:
			wasSent = true
			err = guard.do(func() error {
				return api.call(ctx, "CONSUMER.DELETE."+bus.RoomStream(room)+"."+fullName, nil, new(struct{}))
			})
		}
		return struct{}{}, err
	})
	return err
}
