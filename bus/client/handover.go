package client

import (
	"context"
	"errors"
	"math/rand/v2"
	"sync"
	"time"

	"github.com/nats-io/nats.go"
)

// handoverLoop moves the Conn to a new NATS connection whenever handoverSignal fires, for example after the user has
// gained permissions. It retries a move that fails.
func (c *Conn) handoverLoop(ctx context.Context) {
	for waitForSignal(ctx, c.handoverSignal) {
		if !sleep(ctx, reconnectHintDelay+rand.N(reconnectHintJitter)) {
			return
		}
		select { // the new connection covers all hints so far
		case <-c.handoverSignal:
		default:
		}
		if err := c.handOver(ctx); err != nil && ctx.Err() == nil {
			c.log.Warn("cannot open a new connection; keeping the old one", "err", err)
			sleep(ctx, minReconnectDelay)
			notify(c.handoverSignal)
		}
	}
}

// handOver opens a new NATS connection, moves all subscriptions to it and closes the old one. To preserve order,
// messages from the new connection are buffered until the old one is drained. Messages that arrive on both are
// delivered once.
func (c *Conn) handOver(ctx context.Context) error {
	opening, cancel := context.WithTimeout(ctx, handoverTimeout)
	defer cancel()
	old := c.liveConn()
	next, err := c.connect(opening, old.nc.ConnectedUrl(), old.unresponsive.Load())
	if err != nil {
		return err
	}
	c.mu.Lock()
	err = c.prepareSubscriptions(next)
	c.mu.Unlock()
	if err == nil {
		// From far away, the login alone uses up the time of opening.
		flushing, cancel := context.WithTimeout(ctx, c.transport.routes.stepTimeout(handoverTimeout))
		defer cancel()
		err = next.nc.FlushWithContext(flushing) // now its server has all subscriptions
	}
	if err != nil {
		next.nc.Close() // first, so that its messages are not delivered beside those of the old one
		c.mu.Lock()
		for s := range c.subs {
			s.cancelHandover()
		}
		c.mu.Unlock()
		return err
	}
	// The old connection sends all published messages before the new one sends the
	// first.
	flushTimeout := handoverTimeout
	if old.unresponsive.Load() {
		flushTimeout = silentFlushTimeout
	}
	c.publishMu.Lock()
	_ = old.nc.FlushTimeout(flushTimeout) // if the connection is lost, there is nothing left to keep in order
	c.mu.Lock()
	c.setLive(next)
	if err := c.prepareSubscriptions(next); err != nil { // subscriptions that were added meanwhile
		c.log.Warn("cannot move a subscription to the new connection", "err", err)
	}
	c.mu.Unlock()
	c.publishMu.Unlock()
	c.updateStatusFrom(next)
	_ = next.nc.FlushTimeout(handoverTimeout)
	if old.nc.IsConnected() && !old.unresponsive.Load() {
		sleep(ctx, handoverOverlap)
	}
	c.mu.Lock()
	var moved []*Subscription
	var emptied []<-chan struct{}
	for s := range c.subs {
		if s.next == nil { // it was made on the new connection
			continue
		}
		moved = append(moved, s)
		emptied = append(emptied, s.oldConnDrained())
		s.sub.drain()
		s.sub = s.next
		s.next = nil
	}
	c.mu.Unlock()
	var settling sync.WaitGroup
	gone := make(chan struct{})
	for i, s := range moved {
		settling.Go(func() { // at once, while the old connection still waits for acks
			select {
			case <-emptied[i]:
			case <-gone: // the subscription had ended before emptied was called
			}
			s.completeHandover()
		})
	}
	if old.nc.IsConnected() {
		old.acks.waitIdle(ctx) // for up to attemptTimeout, because drain would lose them
	}
	c.drain(ctx.Done(), old)
	late := time.AfterFunc(handoverTimeout, func() { close(gone) }) // a drained connection may still pass on its last message
	defer late.Stop()
	settling.Wait()
	notify(c.refreshRoomsSignal)
	return nil
}

// prepareSubscriptions subscribes on a new connection for each Subscription that is not subscribed there yet. The
// caller holds mu.
func (c *Conn) prepareSubscriptions(server *serverConn) (err error) {
	for s := range c.subs {
		if s.next == nil {
			err = errors.Join(err, s.prepareHandover(server.nc))
		}
	}
	return err
}

// drain closes a connection after its server has delivered its remaining messages. Once the channel hurry is closed, it waits at
// most another handoverTimeout.
func (c *Conn) drain(hurry <-chan struct{}, server *serverConn) {
	closed := server.nc.StatusChanged(nats.CLOSED)
	if err := server.nc.Drain(); err != nil { // it is not connected, so nothing is in flight
		server.nc.Close()
		return
	}
	select {
	case <-closed:
		return
	case <-time.After(drainTimeout + time.Second): // nats.go has closed it by then
	case <-hurry:
		select {
		case <-closed:
			return
		case <-time.After(handoverTimeout):
		}
	}
	server.nc.Close()
}
