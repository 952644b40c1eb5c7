package repair

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"sync"

	"github.com/nats-io/nats.go"

	"unibus.internal/bus"
	"unibus.internal/services/membership/internal/node/reporting"
)

const (
	streamStepDownPrefix   = "$JS.API.STREAM.LEADER.STEPDOWN."
	consumerStepDownPrefix = "$JS.API.CONSUMER.LEADER.STEPDOWN."
)

// handover is a request that makes a stream or consumer change its leader.
type handover struct{ subject, successor string }

// streamHandover returns the request that makes the leader of the named stream hand over to the node successor.
func streamHandover(name, successor string) handover {
	return handover{streamStepDownPrefix + name, successor}
}

// request sends the step-down request with the successor as the preferred leader, and waits for the response.
func (h handover) request(ctx context.Context, nc *nats.Conn) error {
	response, err := nc.RequestWithContext(ctx, h.subject, fmt.Appendf(nil, `{"placement":{"preferred":%q}}`, h.successor))
	if err != nil {
		return err
	}
	return parseAPIError(response.Data)
}

// parseAPIError returns the error in a JetStream API response, or nil if it reports none.
func parseAPIError(response []byte) error {
	var parsed struct{ Error *struct{ Description string } }
	if err := json.Unmarshal(response, &parsed); err != nil || parsed.Error == nil {
		return err
	}
	return errors.New(parsed.Error.Description)
}

// handOver logs in to an application account and sends the step-down requests, returning the first error. It sends them
// concurrently, because the loss of another node can make this one the leader of many groups at the same moment.
func (m *Manager) handOver(ctx context.Context, account bus.AppAccount, handovers []handover) error {
	nc, err := m.cfg.DialAccount(account)
	if err != nil {
		return fmt.Errorf("log in to the account: %w", err)
	}
	defer nc.Close()

	ctx, cancel := context.WithTimeout(ctx, reporting.CheckTimeout)
	defer cancel()

	errs := make([]error, len(handovers))
	var wg sync.WaitGroup
	for i, h := range handovers {
		wg.Go(func() { errs[i] = h.request(ctx, nc) })
	}
	wg.Wait()
	return cmp.Or(errs...)
}

func (m *Manager) logStepDown(id, successor string, err error) {
	if err != nil {
		m.cfg.Log.Error("this node leads a damaged replica, and cannot step down", "stream", id, "err", err)
		return
	}
	m.cfg.Log.Warn("this node steps down as the leader of a damaged replica", "stream", id, "to", successor)
}
