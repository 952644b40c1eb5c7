package proxy

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"testing"
)

func listenerAt(address string) Listener {
	return Listener{Addresses: []netip.AddrPort{netip.MustParseAddrPort(address)}}
}

func TestProxyAdvertisesOnlyItself(t *testing.T) {
	var log recorder
	p := newProxy(listenerAt("127.0.0.1:0"), Login{}, Options{}, &log)
	must(t, p.openPorts(t.Context()))
	defer p.closePorts()
	address := p.Address()
	if got := p.advertisedURLs(address); !slices.Equal(got, []string{address.String(), fmt.Sprint("localhost:", address.Port())}) {
		t.Errorf("on localhost: %v", got)
	}
	if got := p.advertisedURLs(netip.AddrPortFrom(netip.MustParseAddr("192.0.2.1"), address.Port())); got != nil {
		t.Errorf("to another machine: %v", got)
	}
	p.options.NoAdvertise = true
	if got := p.advertisedURLs(address); got != nil {
		t.Errorf("with --no-advertise: %v", got)
	}
	p.options.NoAdvertise = false
	p.listener.CertFile = "server.crt"
	if got := p.advertisedURLs(address); got != nil {
		t.Errorf("with TLS: %v", got)
	}

	// The first proxy has the port on ::1 too, if this machine has that address.
	second := newProxy(Listener{}, Login{}, Options{}, &log)
	isTaken := !second.listenOnIPv6Loopback(t.Context(), address.Port())
	if isTaken != hasIPv6Loopback(t.Context()) || isTaken != strings.Contains(log.String(), "may reach another server") {
		t.Errorf("::1 is taken: %t, and the log has %q", isTaken, log.String())
	}
}
