package messaging

import (
	"context"
	"errors"
	"net/http"
	"os/exec"
	"sync"

	"unibus.internal/bus"
	"unibus.internal/bus/client"
	"unibus.internal/cli/unibusctl/internal/dialog"
	"unibus.internal/cli/unibusctl/internal/rooms/forward"
)

const (
	// maxWaitingRequests is the maximum number of requests queued for the reply command. Further requests get an error
	// response immediately.
	maxWaitingRequests = 256
	// maxResponseSize is the maximum size of a response's payload. It leaves space for headers within MaxMessageSize.
	maxResponseSize = MaxMessageSize - 4<<10
)

// ReplyOptions describes a responder.
type ReplyOptions struct {
	Room bus.RoomID
	client.ResponderOptions
	Text        string             // the response, unless Command is set
	Command     *forward.Forwarder // its output is the response; may be nil
	Concurrency int                // how many requests are handled at a time
	Count       int                // stop after this many requests; 0: never
}

// responder holds the state of one call to Session.Reply, which responds to requests in a room.
type responder struct {
	*Session
	opts  ReplyOptions
	room  *client.Room
	names *syncMemberCache
}

// Reply responds to live requests until it is interrupted. It retries while no server answers, so that a service can
// start during a node failure.
func (s *Session) Reply(ctx context.Context, o ReplyOptions) error {
	return s.retryUntilStarted(ctx, func() (started bool, err error) {
		err = s.withRoom(ctx, o.Room, func(ctx context.Context, r *client.Room, _ *outageReporter) error {
			names := newSyncMemberCache(s, r)
			names.cache.expectsFewSenders = true // look up senders one by one, instead of loading all members
			return (&responder{s, o, r, names}).run(ctx, func() { started = true })
		})
		return started, err
	})
}

// run subscribes to the room's requests and handles up to opts.Concurrency of them at a time, until ctx is canceled or
// it has taken opts.Count requests. It calls onSubscribed once the subscription is established, and waits for running
// handlers before returning.
func (r *responder) run(ctx context.Context, onSubscribed func()) error {
	queued := make(chan client.Message, maxWaitingRequests)
	subscribeCtx, cancel := r.WithTimeout(ctx, dialog.ReadTimeout)
	defer cancel()
	sub, err := r.room.SubscribeRequests(subscribeCtx, r.opts.ResponderOptions, func(m client.Message) {
		select {
		case queued <- m:
		default:
			r.sendResponse(ctx, m, nil, &responseFailure{http.StatusServiceUnavailable, "the responder is busy"})
		}
	})
	if err != nil {
		return err
	}

	onSubscribed()
	r.Infof("responding to %s in room %s", r.opts.Topic, r.opts.Room)

	var running sync.WaitGroup
	defer running.Wait()
	defer sub.Unsubscribe() // runs before Wait, so that other members of the queue group get the requests meanwhile

	slots := make(chan struct{}, r.opts.Concurrency)
	for n := 0; r.opts.Count == 0 || n < r.opts.Count; n++ {
		// Take the next request only when a slot is free.
		select {
		case slots <- struct{}{}:
		case <-ctx.Done():
			return ctx.Err()
		}
		select {
		case request := <-queued:
			running.Go(func() {
				defer func() { <-slots }()
				r.handleRequest(ctx, request)
			})
		case <-ctx.Done():
			return ctx.Err()
		}
	}
	return nil
}

// handleRequest responds to one request, with the fixed text or with the output of the reply command. If the command
// fails, it sends an error response.
func (r *responder) handleRequest(ctx context.Context, request client.Message) {
	if r.opts.Command == nil {
		r.sendResponse(ctx, request, []byte(r.opts.Text), nil)
		return
	}

	sender := r.senderName(ctx, request.Sender, r.names.findName)

	// Don't run the command if the requester has already given up.
	if err := r.room.CheckRequest(ctx, request); err != nil {
		r.WarnAlways("%v; %s has stopped waiting for it. To handle more requests in parallel, raise --concurrency", err, sender)
		return
	}

	output, err := r.opts.Command.Output(ctx, request, sender, maxResponseSize)
	if err == nil {
		r.sendResponse(ctx, request, output, nil)
		return
	}

	r.Infof("WARNING: cannot handle a user's request: request %s of %s has failed: %v", request.Topic, sender, err)
	r.opts.Command.PrintFailureOutput(request.Topic, err)
	r.sendResponse(ctx, request, output, &responseFailure{http.StatusInternalServerError, describeCommandFailure(err)})
}

// describeCommandFailure returns the text that is sent to the requester when the reply command fails. It never includes the
// command's stderr.
func describeCommandFailure(err error) string {
	exit := new(exec.ExitError)
	switch {
	case errors.Is(err, forward.ErrOutputTooLarge):
		return forward.ErrOutputTooLarge.Error()
	case errors.As(err, &exit):
		return exit.String()
	}
	return "the command did not finish"
}

// sendResponse sends the response to request, and prints a warning if that fails. It ignores the cancellation of ctx,
// because the command has already run.
func (r *responder) sendResponse(ctx context.Context, request client.Message, data []byte, failure *responseFailure) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), defaultRequestTimeout)
	defer cancel()
	if err := respond(ctx, r.room, request, data, failure); err != nil {
		r.Warn(err)
	}
}

// respond replies to request with data. If failure is not nil, it sends an error response.
func respond(ctx context.Context, r *client.Room, request client.Message, data []byte, failure *responseFailure) error {
	if failure != nil {
		return r.ReplyError(ctx, request, failure.Code, failure.Description, data)
	}
	return r.Reply(ctx, request, data)
}
