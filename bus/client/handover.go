package client

import (
	"context"
	"errors"
	"math/rand/v2"
	"sync"
	"time"

	"github.com/nats-io/nats.go"

	"unibus.internal/bus/internal/pace"
)

// handoverLoop moves the Conn to a new NATS connection (a handover) whenever handoverSignal fires, for example after
// the user has gained permissions. It retries a move that fails, and runs until ctx is canceled.
func (c *Conn) handoverLoop(ctx context.Context) {
	for waitForSignal(ctx, c.handoverSignal) {
		// Wait briefly, so that several signals cause only one move and a room's clients don't all reconnect at once.
		if !pace.Sleep(ctx, reconnectHintDelay+rand.N(reconnectHintJitter)) {
			return
		}
		select { // the new connection covers all signals so far
		case <-c.handoverSignal:
		default:
		}

		if err := c.handOver(ctx); err != nil && ctx.Err() == nil {
			c.log.Warn("cannot open a new connection; keeping the old one", "err", err)
			pace.Sleep(ctx, minReconnectDelay)
			notify(c.handoverSignal)
		}
	}
}

// handOver moves the Conn to a new NATS connection without losing or reordering messages, for example to pick up new
// permissions. For a while, each Subscription is subscribed on both connections: through natsSubs on the old one, and
// next on the new one. It buffers the messages from the new connection until the old one is drained, and delivers those
// that arrive on both only once.
func (c *Conn) handOver(ctx context.Context) error {
	// Prefer the same server, unless it has stopped responding.
	connectCtx, cancel := context.WithTimeout(ctx, handoverTimeout)
	defer cancel()
	oldConn := c.liveConn()
	newConn, err := c.connect(connectCtx, oldConn.nc.ConnectedUrl(), oldConn.unresponsive.Load())
	if err != nil {
		return err
	}

	if err := c.subscribeAllOn(ctx, newConn); err != nil {
		c.abandonHandover(newConn)
		return err
	}
	c.switchPublishing(ctx, oldConn, newConn)
	c.retireConn(ctx, oldConn)

	// The new login may have other permissions, so refresh the cached list of the user's rooms.
	notify(c.refreshRoomsSignal)
	return nil
}

// subscribeAllOn subscribes every Subscription on newConn too, and returns once the new server has them all.
func (c *Conn) subscribeAllOn(ctx context.Context, newConn *serverConn) error {
	c.mu.Lock()
	err := c.prepareSubscriptions(newConn)
	c.mu.Unlock()
	if err != nil {
		return err
	}

	// Use a fresh timeout, because on a distant network the login alone can use up that for connecting.
	ctx, cancel := context.WithTimeout(ctx, c.transport.routes.StepTimeout(handoverTimeout))
	defer cancel()
	return newConn.nc.FlushWithContext(ctx)
}

// abandonHandover closes newConn, and leaves the subscriptions on the old connection.
func (c *Conn) abandonHandover(newConn *serverConn) {
	newConn.nc.Close() // close it first, so that its messages are not delivered alongside those of the old connection
	c.mu.Lock()
	defer c.mu.Unlock()
	for s := range c.subs {
		s.cancelHandover()
	}
}

// switchPublishing makes newConn the connection in use. To keep the order, oldConn sends all its messages first.
func (c *Conn) switchPublishing(ctx context.Context, oldConn, newConn *serverConn) {
	flushTimeout := handoverTimeout
	if oldConn.unresponsive.Load() {
		flushTimeout = silentFlushTimeout
	}
	c.publishMu.Lock()
	_ = oldConn.nc.FlushTimeout(flushTimeout) // if the connection is lost, there is nothing left to keep in order
	c.mu.Lock()
	c.setLive(newConn)
	if err := c.prepareSubscriptions(newConn); err != nil { // subscriptions that were added meanwhile
		c.log.Warn("cannot move a subscription to the new connection", "err", err)
	}
	c.mu.Unlock()
	c.publishMu.Unlock()
	c.updateStatusFrom(newConn)

	// Make sure that the new server also has those late subscriptions. Then let both connections receive for a moment,
	// because the old server may already have chosen the old subscription for a message.
	_ = newConn.nc.FlushTimeout(handoverTimeout)
	if oldConn.nc.IsConnected() && !oldConn.unresponsive.Load() {
		pace.Sleep(ctx, handoverOverlap)
	}
}

// drainOldSubscriptions starts draining the NATS subscriptions of the old connection, and lets the new ones take their
// place. For each subscription that has moved, it returns a channel that signals when its old messages are all in.
func (c *Conn) drainOldSubscriptions() (moved []*Subscription, oldSubsDrained []<-chan struct{}) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for s := range c.subs {
		if s.next == nil { // it was created on the new connection
			continue
		}
		moved = append(moved, s)
		oldSubsDrained = append(oldSubsDrained, s.oldConnDrained())
		s.natsSubs.drain()
		s.natsSubs = s.next
		s.next = nil
	}
	return moved, oldSubsDrained
}

// retireConn drains and closes oldConn, and returns once every subscription receives from the new connection alone.
func (c *Conn) retireConn(ctx context.Context, oldConn *serverConn) {
	moved, oldSubsDrained := c.drainOldSubscriptions()

	// As soon as a subscription's old messages are all in, release its buffered ones. Do that in the background, so
	// that delivery doesn't have to wait for the whole connection.
	var completions sync.WaitGroup
	drainTimedOut := make(chan struct{})
	for i, s := range moved {
		completions.Go(func() {
			select {
			case <-oldSubsDrained[i]:
			case <-drainTimedOut: // the signal never comes if the old subscription had ended already
			}
			s.completeHandover()
		})
	}

	// Drain and close the old connection itself. First wait for outstanding publish acks, which draining would
	// lose.
	if oldConn.nc.IsConnected() {
		oldConn.acks.waitIdle(ctx) // takes at most attemptTimeout
	}
	c.drain(ctx.Done(), oldConn)

	// Wait for the background releases. A drained connection may still pass on its last message, so allow some more
	// time before forcing them.
	drainTimer := time.AfterFunc(handoverTimeout, func() { close(drainTimedOut) })
	defer drainTimer.Stop()
	completions.Wait()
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

// drain closes a NATS connection after its server has delivered its remaining messages. Once canceled is closed, it
// waits at most another handoverTimeout before it closes the connection anyway.
func (c *Conn) drain(canceled <-chan struct{}, server *serverConn) {
	closed := server.nc.StatusChanged(nats.CLOSED)
	if err := server.nc.Drain(); err != nil { // it is not connected, so nothing is in flight
		server.nc.Close()
		return
	}

	select {
	case <-closed:
		return
	case <-time.After(drainTimeout + time.Second): // nats.go has closed it by then
	case <-canceled:
		select {
		case <-closed:
			return
		case <-time.After(handoverTimeout):
		}
	}
	server.nc.Close()
}
