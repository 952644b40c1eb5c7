package remote

import (
	"errors"
	"io"
	"net"
	"os"
	"path/filepath"
	"slices"
	"testing"
)

// useSSHScript puts a script in the place of ssh. $command is the remote command.
func useSSHScript(t *testing.T, script string) *Host {
	t.Helper()
	dir := t.TempDir()
	if err := os.WriteFile(filepath.Join(dir, "ssh"), []byte("#!/bin/sh\nfor command; do :; done\n"+script), 0o700); err != nil {
		t.Fatal(err)
	}
	t.Setenv("PATH", dir+":"+os.Getenv("PATH"))
	return &Host{Name: "n1", SSH: "n1.invalid"}
}

// listenAndEcho returns the first four bytes of each connection, and closes it.
func listenAndEcho(t *testing.T) net.Listener {
	t.Helper()
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = listener.Close() })
	go func() {
		for {
			conn, err := listener.Accept()
			if err != nil {
				return
			}
			_, _ = io.CopyN(conn, conn, 4)
			_ = conn.Close()
		}
	}()
	return listener
}

func TestTunnelCarriesBytesUntilThePortCloses(t *testing.T) {
	h := useSSHScript(t, `printf 'a greeting'; exec sh -c "$command"`)
	listener := listenAndEcho(t)
	conn, err := h.dialTunnel(t.Context(), listener.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = conn.Close() }()
	sent := []byte{0, '\n', '~', 255}
	if _, err := conn.Write(sent); err != nil {
		t.Fatal(err)
	}
	if got, err := io.ReadAll(conn); err != nil || !slices.Equal(got, sent) {
		t.Errorf("got %q, %v", got, err)
	}
	_ = listener.Close()
	if _, err := h.dialTunnel(t.Context(), listener.Addr().String()); err == nil || errors.Is(err, ErrNoTunnel) {
		t.Errorf("a closed port: %v", err)
	}
}

// Doctor takes a closed connection for the refusal of a stranger, so a failure of ssh must look different.
func TestBrokenTunnelIsNoRefusal(t *testing.T) {
	address := listenAndEcho(t).Addr().String()
	for _, script := range []string{"exit 255", "exit 1", "exit 0", "echo connected; read -r _; exit 255"} {
		conn, err := useSSHScript(t, script).dialTunnel(t.Context(), address)
		if err == nil {
			_, _ = conn.Write([]byte("\n"))
			_, err = io.ReadAll(conn)
			_ = conn.Close()
		}
		if !errors.Is(err, ErrNoTunnel) {
			t.Errorf("%s: looks like a refusal: %v", script, err)
		}
	}
}

func TestReachablePortNeedsNoSSH(t *testing.T) {
	port := Port{Address: listenAndEcho(t).Addr().String(), tunnelHost: useSSHScript(t, "exit 255")}
	conn, err := port.Dial(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	_ = conn.Close()
}
