package apiconn

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	"net/url"
	"os"
	"slices"
	"strings"

	"unibus.internal/bus"
	"unibus.internal/bus/wire/userfile"
)

// nodeFailures collects why the attempts of one request got no response.
type nodeFailures struct {
	causes          []string
	badCertificate  error // the error of the last node whose certificate was not trusted
	suspectsNetwork bool  // the cause is more likely this host's network than the cluster
	hasTimedOut     bool
}

// add records that the request to node failed with err, and notes whether the cause was a certificate, a timeout or
// DNS.
func (f *nodeFailures) add(node string, err error) {
	f.causes = append(f.causes, fmt.Sprintf("%s: %v", node, UnwrapURLError(err)))

	if errors.As(err, new(*tls.CertificateVerificationError)) {
		f.badCertificate = bus.E(bus.Unauthenticated, "cannot verify the certificate of %s: %w", node, err).
			WithHint("unibusctl env shows the CA in use")
		if explained := userfile.CertificateError(node, err); explained != nil {
			f.badCertificate = explained
		}
	}

	if errors.Is(err, context.DeadlineExceeded) || isDialTimeout(err) {
		f.hasTimedOut = true
	}
	if errors.As(err, new(*net.DNSError)) {
		f.suspectsNetwork = true
	}
}

func (f *nodeFailures) summary() string { return strings.Join(slices.Compact(f.causes), "; ") }

// unavailableError returns the error for a request that no node has answered, with a hint that fits the likely cause.
func (f *nodeFailures) unavailableError() error {
	hint := "unibusctl cluster status"
	if f.suspectsNetwork {
		hint = "is this machine in the right network? unibusctl env shows where the addresses come from"
	}

	err := bus.E(bus.Unavailable, "no node answers: %s", f.summary())
	if f.hasTimedOut {
		// Don't use context.DeadlineExceeded, because the caller's context has not expired.
		err.Err = os.ErrDeadlineExceeded
	}
	return err.WithHint("%s", bus.ShellLiteral(hint))
}

// isDialTimeout reports whether err is a dial timeout. Such a timeout means that the host is off or a firewall drops
// the packets, since a running host would accept or refuse the connection.
func isDialTimeout(err error) bool {
	op := new(net.OpError)
	return errors.As(err, &op) && op.Op == "dial" && op.Timeout()
}

// UnwrapURLError returns the error without the URL that net/http puts in front.
func UnwrapURLError(err error) error {
	if u := new(url.Error); errors.As(err, &u) {
		return u.Err
	}
	return err
}

// errOutcomeUnknown returns the error for a write that got no response, and so may or may not have taken effect.
func errOutcomeUnknown(r Request, node string, err error) error {
	return bus.E(bus.Unavailable, "no answer from %s: %s %s may or may not have been carried out: %w", node, r.Method, r.Path, err).
		WithHint("check whether it took effect before you repeat it")
}

// canceledError returns the error for a request to node i whose context was canceled before a response arrived.
// maybeApplied says whether a node may have received the request.
func (c *Cluster) canceledError(ctx context.Context, r Request, i int, maybeApplied bool) error {
	if maybeApplied && !r.isRead() {
		return errOutcomeUnknown(r, c.URLs()[i], context.Cause(ctx))
	}
	return bus.E(bus.Unavailable, "no answer from %s in time: %w", c.URLs()[i], context.Cause(ctx)).
		WithHint("unibusctl cluster status")
}
