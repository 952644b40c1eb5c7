package proxy

import (
	"context"
	"fmt"
	"net"
	"net/netip"
	"slices"

	"unibus.internal/bus"
)

// openPorts opens the listener's addresses, and ::1 beside 127.0.0.1, because localhost stands for both.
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
		if address.Addr().String() == localhostIPv4 && p.completeLocalhost(ctx, address.Port()) {
			p.localhostPorts = append(p.localhostPorts, address.Port())
		}
	}
	return nil
}

// completeLocalhost opens a port on ::1, and reports whether the name localhost then leads only to this proxy.
func (p *Proxy) completeLocalhost(ctx context.Context, number uint16) bool {
	address := netip.AddrPortFrom(netip.IPv6Loopback(), number)
	if slices.Contains(p.listener.Addresses, address) {
		return true
	}
	port, err := openPort(ctx, address)
	switch {
	case err == nil:
		p.ports = append(p.ports, port)
	case hasIPv6Loopback(ctx):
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
		network = "tcp4" // or 0.0.0.0 would also open the port for IPv6
	}
	return new(net.ListenConfig).Listen(ctx, network, address.String())
}

func (p *Proxy) closePorts() {
	for _, port := range p.ports {
		_ = port.Close()
	}
}

// advertisedAt returns the addresses for a program that has connected to local. With only one, nats.go waits 2 s before it reconnects.
// A certificate need not be valid for these names.
func (p *Proxy) advertisedAt(local netip.AddrPort) []string {
	isLocalhost := local.Addr().IsLoopback() && slices.Contains(p.localhostPorts, local.Port())
	if !isLocalhost || p.listener.hasTLS() || p.options.NoAdvertise {
		return nil
	}
	return []string{fmt.Sprintf("%s:%d", localhostIPv4, local.Port()), fmt.Sprintf("localhost:%d", local.Port())}
}
