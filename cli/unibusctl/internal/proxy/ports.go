package proxy

import (
	"context"
	"fmt"
	"net"
	"net/netip"
	"slices"

	"unibus.internal/bus"
)

// openPorts listens on the configured addresses. For each port on 127.0.0.1, it also listens on ::1, because localhost
// stands for both.
func (p *Proxy) openPorts(ctx context.Context) error {
	for _, address := range p.listener.Addresses {
		port, err := openPort(ctx, address)
		if err != nil {
			p.closePorts()
			return bus.E(bus.Conflict, "%w", err).WithHint("stop the nats-server or proxy that is using this port, or choose another with --listen")
		}
		p.ports = append(p.ports, port)
	}

	for _, port := range slices.Clone(p.ports) {
		address := addressOf(port.Addr())
		if address.Addr().String() == localhostIPv4 && p.listenOnIPv6Loopback(ctx, address.Port()) {
			p.localhostPorts = append(p.localhostPorts, address.Port())
		}
	}
	return nil
}

// listenOnIPv6Loopback adds a listener on ::1 for a port that is already open on 127.0.0.1. It reports whether
// connections to localhost on that port can then reach only this proxy.
func (p *Proxy) listenOnIPv6Loopback(ctx context.Context, portNumber uint16) bool {
	address := netip.AddrPortFrom(netip.IPv6Loopback(), portNumber)
	if slices.Contains(p.listener.Addresses, address) {
		return true
	}

	port, err := openPort(ctx, address)
	switch {
	case err == nil:
		p.ports = append(p.ports, port)
	case hasIPv6Loopback(ctx): // otherwise, the host has no ::1 that could lead elsewhere
		p.log.WarnAlways("applications that connect to localhost may reach another server instead of this proxy: %v", err)
		return false
	}
	return true
}

func hasIPv6Loopback(ctx context.Context) bool {
	port, err := openPort(ctx, netip.AddrPortFrom(netip.IPv6Loopback(), 0))
	if err == nil {
		_ = port.Close()
	}
	return err == nil
}

func openPort(ctx context.Context, address netip.AddrPort) (net.Listener, error) {
	network := "tcp"
	if address.Addr().Is4() {
		network = "tcp4" // with "tcp", 0.0.0.0 would also open the port for IPv6
	}
	return new(net.ListenConfig).Listen(ctx, network, address.String())
}

func (p *Proxy) closePorts() {
	for _, port := range p.ports {
		_ = port.Close()
	}
}

// advertisedURLs returns the connect_urls for a client that has connected to the local address. It gives two names for
// the same port, because nats.go waits 2 s before reconnecting if it knows only one. With TLS it returns none, because
// the certificate may not be valid for these names.
func (p *Proxy) advertisedURLs(local netip.AddrPort) []string {
	// The name localhost is safe to advertise only if the proxy listens on that port at both 127.0.0.1 and ::1.
	isLocalhost := local.Addr().IsLoopback() && slices.Contains(p.localhostPorts, local.Port())
	if !isLocalhost || p.listener.hasTLS() || p.options.NoAdvertise {
		return nil
	}
	return []string{fmt.Sprintf("%s:%d", localhostIPv4, local.Port()), fmt.Sprintf("localhost:%d", local.Port())}
}
