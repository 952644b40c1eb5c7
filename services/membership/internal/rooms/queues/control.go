package queues

import (
	"cmp"
	"context"
	"errors"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/nats-io/nats.go/jetstream"
	"golang.org/x/sync/errgroup"

	"unibus.internal/bus"
	"unibus.internal/bus/wire/protocol"
	"unibus.internal/internal/tick"
)

// This file pauses and purges queues, and lists and deletes consumers. The API decides who may.

// Guard checks the caller's permission again before one write of a request. A change that takes this permission away is
// not confirmed until release is called.
type Guard func() (release func(), err error)

// run checks the caller's permission and then calls write, holding off access changes until it returns.
func (g Guard) run(write func() error) error {
	release, err := g()
	if err != nil {
		return err
	}
	defer release()
	return write()
}

// withRetries runs call against the JetStream API, and retries failures so as to outlast a leader election. It stops
// when call succeeds or returns a *bus.Error, when the server rejects the request as invalid, or when ctx is canceled.
// Any error is a *bus.Error.
func withRetries[T any](ctx context.Context, s *Service, room bus.RoomID, call func(serverAPI) (T, error)) (out T, err error) {
	api := s.api.Load()
	if api == nil {
		return out, bus.E(bus.Unavailable, "this node's JetStream gateway is not connected to "+
			"nats-server yet; try again").WithHint("unibusctl cluster status")
	}

	for {
		out, err = call(*api)
		_, isBusError := errors.AsType[*bus.Error](err)
		apiErr, _ := errors.AsType[*jetstream.APIError](err)
		switch {
		case err == nil, isBusError:
			return out, err
		case apiErr != nil && apiErr.Code == http.StatusBadRequest:
			return out, bus.E(bus.Conflict, "nats-server refuses this: %s", apiErr.Description)
		case tick.Pause(ctx, retryInterval) != nil:
			return out, bus.E(bus.Unavailable, "the consumers of room %s do not respond: %w", room, err).WithHint("unibusctl cluster status")
		}
	}
}

// withQueue fetches a queue's consumer info and passes it to call, retrying both through a leader election. It returns
// a bus.NotFound error if the queue doesn't exist.
func withQueue[T any](ctx context.Context, s *Service, id queueID, call func(serverAPI, queueID, *jetstream.ConsumerInfo) (T, error)) (T, error) {
	return withRetries(ctx, s, id.room, func(api serverAPI) (out T, err error) {
		info, err := api.consumerInfo(ctx, id)

		// A starting server reports a queue as missing until it has loaded it, so confirm with the list of queues.
		if isGone(err) {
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

// SetPaused pauses or resumes the deliveries of a queue, and waits until that has taken effect. unchanged reports that
// the queue was already in that state.
func (s *Service) SetPaused(ctx context.Context, room bus.RoomID, name string, paused bool, guard Guard) (unchanged bool, err error) {
	var until time.Time // the zero time resumes the queue
	if paused {
		until = s.cfg.Now().Add(ownerPause) // nats-server has no pause without an end, so this lasts 100 years
	}

	unchanged = true
	_, err = withQueue(ctx, s, queueID{room, name}, func(api serverAPI, id queueID, info *jetstream.ConsumerInfo) (_ struct{}, err error) {
		if isPausedByOwner(info) == paused {
			return struct{}{}, nil
		}

		unchanged = false
		if err := guard.run(func() error { return api.pause(ctx, id, until) }); err != nil {
			return struct{}{}, err
		}
		_, err = awaitInfo(ctx, api, id, func(info *jetstream.ConsumerInfo) bool { return isPausedByOwner(info) == paused })
		return struct{}{}, err
	})
	return unchanged, err
}

// awaitInfo polls a queue's info until isApplied accepts it, for up to requestTimeout. This is needed because the
// server responds to a change as soon as it has proposed it, but the queue's leader applies it only later.
func awaitInfo(ctx context.Context, api serverAPI, id queueID, isApplied func(*jetstream.ConsumerInfo) bool) (*jetstream.ConsumerInfo, error) {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()

	for {
		info, err := api.consumerInfo(ctx, id)
		if err != nil || isApplied(info) {
			return info, err
		}
		if tick.Pause(ctx, pausePollInterval) != nil {
			return nil, errors.New("the queue has not applied the change")
		}
	}
}

// Purge finishes all jobs of a queue without running them, and returns their number. Other queues still get them, and
// the dead letters stay. A worker that is running one of the jobs continues, and its result is ignored.
func (s *Service) Purge(ctx context.Context, room bus.RoomID, name string, guard Guard) (purged uint64, err error) {
	var lastSeq uint64

	// A retry must not purge jobs that have arrived since the first attempt, so look up the last job only once.
	isCounted := false
	return withQueue(ctx, s, queueID{room, name}, func(api serverAPI, id queueID, info *jetstream.ConsumerInfo) (uint64, error) {
		if !canRewind(info) {
			record, _, _ := s.cfg.View.State().Room(room)
			return 0, cannotPurgeError(record, id, info)
		}

		if !isCounted {
			state, err := api.streamState(ctx, room)
			if err != nil {
				return 0, err
			}
			lastSeq = state.LastSeq
			purged = info.NumPending + uint64(info.NumAckPending)
			isCounted = true
		}

		// Move the consumer past the last job.
		if err := guard.run(func() error { return rewind(ctx, api, room, info, lastSeq+1) }); err != nil { // guard checks the caller's permission again
			return 0, err
		}
		s.report(id, jobReport{Seq: lastSeq, Kind: reportPurged})
		return purged, nil
	})
}

// cannotPurgeError returns the error for a queue that the server cannot purge, with a hint on how to recreate the
// queue.
func cannotPurgeError(room bus.Room, id queueID, info *jetstream.ConsumerInfo) error {
	err := bus.E(bus.Conflict, "nats-server cannot purge queue %s, because of the deliver policy that it was created with. To skip "+
		"its jobs, recreate the queue and restart its workers", id.name)
	if !room.Retention.Jobs { // a deleted queue couldn't be created again here
		return err.WithHint("first make its room a job room, and then repeat the purge for the steps: %s",
			bus.ShellLiteral(bus.ConvertToJobRoomCommand(room)))
	}

	queue := describeSettings(id, info)
	if queue.Custom || info.Config.AckWait%time.Second != 0 { // unibusctl can't reproduce these settings
		return err.WithHint("unibusctl queue delete %s %s; then let its NATS client create it again, with the deliver policy new", id.room, id.name)
	}

	// Repeat all the settings. With the default topics, the new queue could miss later jobs.
	var topicFlags []string
	for _, topic := range queue.Topics {
		topicFlags = append(topicFlags, "--topic", topic)
	}
	maxDeliver := "unlimited"
	if queue.MaxDeliver > 0 {
		maxDeliver = strconv.Itoa(queue.MaxDeliver)
	}
	return err.WithHint("unibusctl queue delete %s %s && unibusctl queue create %s %s --from now %s --max-deliver %s --ack-wait %s --max-pending %d",
		id.room, id.name, id.room, id.name, topicFlags, maxDeliver, bus.BriefDuration(info.Config.AckWait), queue.MaxAckPending)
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

		// Leave out the consumers of the services, whose names have no "<owner>~" prefix.
		names = slices.DeleteFunc(names, func(name string) bool { return !strings.Contains(name, "~") })

		all := make([]bus.ConsumerInfo, len(names))
		var requests errgroup.Group
		requests.SetLimit(maxParallelInfos)
		for i, name := range names {
			requests.Go(func() error {
				all[i] = s.describeConsumer(ctx, api, room, name)
				return nil
			})
		}
		_ = requests.Wait() // no request returns an error

		slices.SortFunc(all, func(a, b bus.ConsumerInfo) int {
			return cmp.Or(cmp.Compare(a.Handle, b.Handle), cmp.Compare(a.Name, b.Name))
		})
		return all, nil
	})
}

// describeConsumer summarizes one consumer of a room, given its server-side name "<owner>~<name>". The owner is a
// user's key, or the room in the case of a queue. If the consumer's info can't be read, the result is marked Silent.
func (s *Service) describeConsumer(ctx context.Context, api serverAPI, room bus.RoomID, fullName string) bus.ConsumerInfo {
	owner, name, _ := strings.Cut(fullName, "~")
	summary := bus.ConsumerInfo{Name: name, Kind: bus.ConsumerQueue}
	if user, err := bus.ParseUserKey(owner); err == nil {
		summary.Kind = bus.ConsumerDurable
		summary.NKey = user.NKey()
		summary.Handle = s.cfg.View.State().Person(user).Handle
	}

	info, err := api.infoOf(ctx, protocol.RoomStream(room)+"."+fullName)
	if err != nil {
		summary.Silent = true
		return summary
	}
	if info.Config.Durable == "" {
		summary.Kind = bus.ConsumerEphemeral
	}
	summary.Lag = info.NumPending
	summary.Unacked = info.NumAckPending
	if at := info.Delivered.Last; at != nil {
		summary.LastAt = new(at.UTC())
	}
	return summary
}

// DeleteConsumer deletes a consumer of a member, or a queue if user is zero. name is the name that its clients use.
func (s *Service) DeleteConsumer(ctx context.Context, room bus.RoomID, user bus.UserKey, name string, guard Guard) error {
	// On the server, a consumer's name starts with its owner: the room for a queue, and otherwise the member's key.
	fullName := string(room) + "~" + name
	if user != (bus.UserKey{}) {
		fullName = user.NKey() + "~" + name
	}

	wasSent := false
	_, err := withRetries(ctx, s, room, func(api serverAPI) (_ struct{}, err error) {
		names, err := api.consumerNames(ctx, room)
		switch exists := slices.Contains(names, fullName); {
		case err != nil, !exists && wasSent: // if it is gone after a delete was sent, that delete has succeeded
		case !exists:
			err = bus.E(bus.NotFound, "room %s has no such consumer", room).WithHint("unibusctl consumer list %s", room)
		default:
			wasSent = true

			// guard checks the caller's permission again just before the write.
			err = guard.run(func() error {
				return api.call(ctx, "CONSUMER.DELETE."+protocol.RoomStream(room)+"."+fullName, nil, new(struct{}))
			})
		}
		return struct{}{}, err
	})
	return err
}
