package gateway

import (
	"context"
	"encoding/json"
	"errors"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/nats-io/nats.go"

	"unibus.internal/bus"
	"unibus.internal/bus/wire/protocol"
)

// This file calls the JetStream API of the servers, under the gateway's key.

const (
	apiPrefix = "$JS.API."
	// apiTimeout limits the gateway's JetStream API requests. It is shorter than the 5 s that most clients wait, so
	// that they get an explanatory error instead of a timeout.
	apiTimeout = 4 * time.Second
	// maxParallelCalls limits the concurrent JetStream API calls made for one user request or one check of a room's
	// consumers.
	maxParallelCalls = 8
)

// request sends body as JSON to a JetStream API subject, given without its prefix, and returns the raw reply. A nil
// body is sent as an empty one.
func (g *Gateway) request(ctx context.Context, subject string, body any) (*nats.Msg, error) {
	var data []byte
	if body != nil {
		var err error
		if data, err = json.Marshal(body); err != nil {
			return nil, errUnencodable
		}
	}

	ctx, cancel := context.WithTimeout(ctx, apiTimeout)
	defer cancel()
	return g.nc.RequestWithContext(ctx, apiPrefix+subject, data)
}

// callAPI sends a JetStream API request and decodes the reply into response, unless response is nil. If the server
// rejects the request, the error is an *jsapi.Error.
func (g *Gateway) callAPI(ctx context.Context, subject string, request, response any) error {
	m, err := g.request(ctx, subject, request)
	if err != nil {
		return err
	}

	var failure errorResponse
	switch err := json.Unmarshal(m.Data, &failure); {
	case err != nil:
		return err
	case failure.Error != nil:
		return failure.Error
	case response == nil:
		return nil
	}
	return json.Unmarshal(m.Data, response)
}

// callConsumer is callAPI for a call about one consumer. verb follows "CONSUMER." in the subject.
func (g *Gateway) callConsumer(ctx context.Context, verb string, room bus.RoomID, name consumerName, request, response any) error {
	return g.callAPI(ctx, "CONSUMER."+verb+"."+protocol.RoomStream(room)+"."+name.String(), request, response)
}

type serverAccount struct {
	Consumers int `json:"consumers"`
	API       struct {
		Level int `json:"level"`
	} `json:"api"`
}

// serverAccount returns the state of account BUS.
func (g *Gateway) serverAccount(ctx context.Context) (account serverAccount, err error) {
	if err = g.callAPI(ctx, "INFO", nil, &account); err == nil {
		g.metrics.consumers.Set(float64(account.Consumers))
	}
	return account, err
}

// consumerNames lists the user-owned and shared consumers of a room. It omits the consumers of services, whose names
// have no owner prefix.
func (g *Gateway) consumerNames(ctx context.Context, room bus.RoomID) (names []consumerName, err error) {
	for offset := 0; ; {
		var page struct {
			Total     int      `json:"total"`
			Consumers []string `json:"consumers"`
		}
		if err := g.callAPI(ctx, "CONSUMER.NAMES."+protocol.RoomStream(room), listRequest{Offset: offset}, &page); err != nil {
			return nil, err
		}

		for _, fullName := range page.Consumers {
			if owner, name, ok := strings.Cut(fullName, "~"); ok {
				names = append(names, consumerName{owner, name})
			}
		}

		offset += len(page.Consumers)
		if offset >= page.Total || len(page.Consumers) == 0 {
			return names, nil
		}
	}
}

// consumerInfo is the server's description of a consumer.
type consumerInfo struct {
	Type           string          `json:"type"`
	Stream         string          `json:"stream_name"`
	Name           string          `json:"name"`
	Created        time.Time       `json:"created"`
	Config         consumerConfig  `json:"config"`
	Delivered      sequenceInfo    `json:"delivered"`
	AckFloor       sequenceInfo    `json:"ack_floor"`
	NumAckPending  int             `json:"num_ack_pending"`
	NumRedelivered int             `json:"num_redelivered"`
	NumWaiting     int             `json:"num_waiting"`
	NumPending     uint64          `json:"num_pending"`
	Cluster        json.RawMessage `json:"cluster,omitempty"`
	PushBound      bool            `json:"push_bound,omitempty"`
	Paused         bool            `json:"paused,omitempty"`
	PauseRemaining time.Duration   `json:"pause_remaining,omitempty"`
	Timestamp      time.Time       `json:"ts"`
}

type sequenceInfo struct {
	Consumer   uint64     `json:"consumer_seq"`
	Stream     uint64     `json:"stream_seq"`
	LastActive *time.Time `json:"last_active,omitempty"`
}

func (g *Gateway) consumerInfo(ctx context.Context, room bus.RoomID, name consumerName) (*consumerInfo, error) {
	info := new(consumerInfo)
	if err := g.callConsumer(ctx, "INFO", room, name, nil, info); err != nil {
		return nil, err
	}
	return info, nil
}

// leaderTerm identifies one term of a consumer's leader. Its zero value means that there is no leader.
type leaderTerm struct {
	Leader string `json:"leader"`
	Since  string `json:"leader_since"` // by the leader's clock, so only equality means anything
}

func (info *consumerInfo) currentTerm() (l leaderTerm) {
	if json.Unmarshal(info.Cluster, &l) != nil || l.Leader == "" {
		return leaderTerm{}
	}
	return l
}

// forEach calls do for each i from 0 to n-1, with up to maxParallelCalls calls at once. It starts no further call after
// an error, and returns all errors.
func forEach(n int, do func(i int) error) error {
	errs := make([]error, min(n, maxParallelCalls)) // one entry per worker
	var next atomic.Int64
	var workers sync.WaitGroup
	for worker := range errs {
		workers.Go(func() {
			for i := int(next.Add(1)) - 1; i < n; i = int(next.Add(1)) - 1 {
				if err := do(i); err != nil {
					errs[worker] = err
					next.Store(int64(n)) // makes the other workers stop
					return
				}
			}
		})
	}
	workers.Wait()
	return errors.Join(errs...)
}
