package apiconn

import (
	"bytes"
	"context"
	"maps"
	"net/http"
	"strings"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/sig"
	"unibus.internal/bus/wire/protocol"
)

// serviceProcess describes the service process that last responded at an address. The client can bind the next
// request's signature to this process, that is, make it valid for this process only. The cluster then need not store
// the nonce.
type serviceProcess struct {
	id            string    // see protocol.ProcessIDHeader; empty: unknown
	acceptedBound int       // consecutive bound requests that the process has accepted
	sharedUntil   time.Time // signatures are not bound to a process until this time
}

// canBind reports whether the signature of r may be bound to this process, so that no other process accepts it.
func (p serviceProcess) canBind(r Request, now time.Time) bool {
	if p.id == "" || r.anyProcess || !now.After(p.sharedUntil) {
		return false
	}
	isSafeWrite := r.Idempotent && p.acceptedBound >= MinAcceptedToBind
	return r.isRead() || isSafeWrite
}

// recordProcess notes which service process (responderID) has answered for a node, and how reliably the client reaches
// that same process.
//
// The client can bind a request's signature to one process, which spares the cluster from storing the request's nonce
// against replays. But a bound request fails if another process gets it, so writes are bound only after the process has
// accepted several bound requests. This function keeps that count. boundID is the process that this request was bound
// to, or empty.
func (c *Cluster) recordProcess(node int, responderID, boundID string) {
	c.mu.Lock()
	defer c.mu.Unlock()

	process := &c.processes[node]
	if process.id != responderID { // a different process, so start counting again
		process.id = responderID
		process.acceptedBound = 0
	}
	if boundID == responderID { // an unbound request neither adds to the count nor resets it
		process.acceptedBound++
	}
}

// unbindProcess stops signing requests to node i for one specific service process, for SharedAddressTTL. It is called
// when a request signed for process id was rejected: that process has exited, or several share the address.
func (c *Cluster) unbindProcess(i int, id string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.processes[i].id == id {
		c.processes[i] = serviceProcess{sharedUntil: c.Now().Add(SharedAddressTTL)}
	}
}

// newHTTPRequest builds and signs a request for node i. If possible, it binds the signature to the service process that
// last responded there, so that the cluster needn't store the nonce to prevent replays. boundProcessID identifies that
// process, or is empty if any process may accept the request.
//
// A write that is not idempotent is never bound. Because its nonce must be stored first, a cluster without a quorum
// rejects it before it has any effect.
func (c *Cluster) newHTTPRequest(ctx context.Context, i int, r Request) (req *http.Request, boundProcessID string, err error) {
	if !strings.HasPrefix(r.Path, "/") {
		return nil, "", bus.E(bus.Invalid, "invalid path %.100q: it must begin with a slash", r.Path)
	}
	req, err = http.NewRequestWithContext(ctx, r.Method, c.URLs()[i]+r.Path, bytes.NewReader(r.Body))
	if err != nil {
		return nil, "", bus.E(bus.Invalid, "cannot make a request for %.20q %.100q: %w", r.Method, r.Path, err)
	}

	maps.Copy(req.Header, r.Header)
	req.Header.Set("Accept", "application/json, application/problem+json")

	// Tell the node which newer features this client understands.
	req.Header.Set(protocol.FeaturesHeader, features)
	if len(r.Body) > 0 {
		req.Header.Set("Content-Type", "application/json")
	}

	c.mu.Lock()
	process := c.processes[i]
	if process.canBind(r, c.Now()) {
		boundProcessID = process.id
	}
	c.mu.Unlock()
	return req, boundProcessID, c.Sign(req, i, sig.DigestOf(r.Body), boundProcessID)
}

// Sign signs req, using the local time corrected by the clock offset of node i. If boundProcessID is not empty, only
// the service process with that ID accepts the signature. sign does not limit the size of the body: the services decide
// which routes accept a large one.
func (c *Cluster) Sign(req *http.Request, i int, bodyDigest sig.Digest, boundProcessID string) error {
	nonce, err := sig.NewNonce(c.Rand)
	if err != nil {
		return err
	}
	if boundProcessID != "" {
		nonce = sig.Bind(boundProcessID, nonce)
	}

	c.mu.Lock()
	signedAt := c.Now().Add(c.clockOffsets[i])
	c.mu.Unlock()
	err = sig.SignStream(req, bodyDigest, c.Identity, signedAt, nonce)
	req.Header.Set(protocol.RequestedHostHeader, req.Host) // lets the node notice if a proxy changes the Host header
	return err
}

// CorrectClock handles a node's rejection of a request's signature, which includes a time that must be close to the
// node's. It returns true if that time was the problem, so that the request should be signed again. If the clocks
// differ, it stores the node's offset, which is added to later signatures.
//
// The node's time comes from the Date header, which is as authentic as the node's certificate.
func (c *Cluster) CorrectClock(node int, resp *Response) bool {
	// If the signed time was close enough, the rejection has another cause. Judge by the time that this request was
	// signed with, not by the stored offset: a concurrent request may have corrected that already, and this one still
	// needs its retry.
	if resp.date.IsZero() || resp.date.Sub(resp.signedAt).Abs() <= sig.Window {
		return false
	}

	c.mu.Lock()
	offset := resp.date.Sub(c.Now())

	// The signature may simply have grown old on the way, as in a long upload. A new signature is then enough, and
	// there is no offset to store.
	isExplainedByDelay := c.clockOffsets[node] == 0 && // no stored offset could be to blame
		resp.date.After(resp.signedAt) && // the signature was too old, not too new
		offset <= ClockResolution // and the node's clock isn't ahead of ours

	if isExplainedByDelay {
		c.mu.Unlock()
		return true
	}
	c.clockOffsets[node] = offset
	c.mu.Unlock()

	c.Log.Warn("the clocks differ", "node", c.URLs()[node], "ahead", offset.Round(time.Second))
	if c.OnClock != nil {
		c.OnClock(offset)
	}
	return true
}

// features is the value of protocol.FeaturesHeader.
const features = protocol.TopicsFeature + "," + protocol.AuditorFeature + "," + protocol.RightsFeature + "," +
	protocol.ReadStreamFeature + "," + protocol.OwnersFeature
