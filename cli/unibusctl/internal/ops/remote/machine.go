package remote

import (
	"bytes"
	"context"
	"fmt"
	"net/netip"
	"os/exec"
	"slices"
	"strconv"
	"strings"
	"time"

	"unibus.internal/bus"
)

// Machine describes the system on which a node runs, or is to run.
type Machine struct {
	Probe
	Host *Host

	System      string // the name of the distribution
	Systemd     int    // its version; 0 if it has not booted the machine
	MemoryBytes int64
	Store       Disk
	Backups     Disk
	HasStore    bool  // a nats-server of unibus has run here
	Listening   []int // TCP ports
	Addresses   []InterfaceAddress

	ClockOffset      time.Duration // the least by which its clock is ahead of this machine's
	IsUnsynchronized bool          // the system says that nothing sets its clock
}

// Disk describes the file system of one of a node's directories.
type Disk struct {
	SizeBytes int64
	FreeBytes int64
	HeldBytes int64 // by the directory itself
	Device    string
}

// UsableBytes returns the size to which the directory can grow.
func (d Disk) UsableBytes() int64 { return d.FreeBytes + d.HeldBytes }

// InterfaceAddress is an address of a machine, with the length of its network's prefix.
type InterfaceAddress struct {
	Interface string
	netip.Prefix
}

const machineBackupDir = "/var/lib/unibus-backup"

// Inspect describes the node's machine, and changes nothing. If the machine is deployed as another node, only Probe and Host are
// set.
func (h *Host) Inspect(ctx context.Context, now func() time.Time) (*Machine, error) {
	probe, err := h.Probe(ctx, nil)
	if err != nil {
		return nil, err
	}
	m := &Machine{Probe: *probe, Host: h}
	if m.isAnotherNode() {
		return m, nil
	}
	began := now()
	output, err := h.Run(ctx, "machine_facts", h.State, machineBackupDir)
	if err != nil {
		return nil, err
	}
	return m, m.readFacts(output, began, now())
}

func (m *Machine) isAnotherNode() bool { return m.Name != "" && m.Name != m.Host.Name }

// readFacts parses what the machine has printed between the local times began and ended.
func (m *Machine) readFacts(output ScriptOutput, began, ended time.Time) error {
	var unixSeconds int64
	for kind, fields := range map[string][]any{
		"time":    {&unixSeconds},
		"memory":  {&m.MemoryBytes},
		"disk":    {&m.Store.SizeBytes, &m.Store.FreeBytes, &m.Store.HeldBytes, &m.Store.Device},
		"backups": {&m.Backups.SizeBytes, &m.Backups.FreeBytes, &m.Backups.HeldBytes, &m.Backups.Device},
	} {
		if _, err := fmt.Sscan(output.Get(kind), fields...); err != nil {
			return bus.E(bus.Internal, "%s: cannot parse the host's report of its %s: %w", m.Host.Name, kind, err)
		}
	}
	m.MemoryBytes <<= 10
	for _, disk := range []*Disk{&m.Store, &m.Backups} {
		disk.SizeBytes <<= 10
		disk.FreeBytes <<= 10
		disk.HeldBytes <<= 10
	}
	m.ClockOffset = clockOffset(unixSeconds, began, ended)
	m.System = output.Get("system")
	m.Systemd, _ = strconv.Atoi(output.Get("systemd"))
	m.HasStore = output.Get("store") != ""
	m.IsUnsynchronized = output.Get("synchronized") == "no"
	for _, line := range output {
		switch f := strings.Fields(line); {
		case len(f) == 2 && f[0] == "missing":
			m.MissingPrograms = append(m.MissingPrograms, f[1])
		case len(f) == 2 && f[0] == "listens":
			if port, err := strconv.ParseUint(f[1], 16, 16); err == nil {
				m.Listening = append(m.Listening, int(port))
			}
		case len(f) == 3 && f[0] == "address":
			if prefix, err := netip.ParsePrefix(f[2]); err == nil {
				m.Addresses = append(m.Addresses, InterfaceAddress{f[1], prefix})
			}
		}
	}
	return nil
}

// LoginAddress returns the name or address to which ssh connects for this node. h.SSH may be an alias, which only ssh knows.
func (h *Host) LoginAddress(ctx context.Context) (string, error) {
	settings, err := h.sshSettings(ctx)
	return strings.TrimSpace(settings.Get("hostname")), err
}

// sshSettings returns the settings that ssh would use for this node. It does not connect.
func (h *Host) sshSettings(ctx context.Context) (ScriptOutput, error) {
	var stderr bytes.Buffer
	cmd := exec.CommandContext(ctx, "ssh", append(h.sshOptions(), "-G", "--", h.SSH)...)
	cmd.Stderr = &stderr
	settings, err := cmd.Output()
	if err != nil {
		return nil, h.commandError(ctx, "ssh", err, stderr.String())
	}
	return strings.Split(string(settings), "\n"), nil
}

// ConfirmHostKey logs in once, and lets ssh ask at the terminal about a host key that it does not know. The next command on the
// node reports a failure.
func (h *Host) ConfirmHostKey(ctx context.Context) {
	options := []string{"-o", "BatchMode=no", "-o", "NumberOfPasswordPrompts=0"} // the first value of an option counts
	_ = exec.CommandContext(ctx, "ssh", slices.Concat(options, h.sshOptions(), []string{"--", h.Login(ctx), "true"})...).Run()
}

// ReadClockOffset returns the least by which the node's clock is ahead of now.
func (h *Host) ReadClockOffset(ctx context.Context, now func() time.Time) (time.Duration, error) {
	began := now()
	output, err := h.Run(ctx, "machine_time")
	if err != nil {
		return 0, err
	}
	unixSeconds, err := strconv.ParseInt(output.Get("time"), 10, 64)
	if err != nil {
		return 0, bus.E(bus.Internal, "%s: cannot parse the time that the host reported: %w", h.Name, err)
	}
	return clockOffset(unixSeconds, began, now()), nil
}

func clockOffset(unixSeconds int64, began, ended time.Time) time.Duration {
	clock := time.Unix(unixSeconds, 0) // rounded down: not every date prints fractions alike
	return max(clock.Sub(ended), 0) + min(clock.Add(time.Second).Sub(began), 0)
}
