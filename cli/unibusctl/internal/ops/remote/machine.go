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

// Machine describes the host on which a node runs or will run.
type Machine struct {
	Probe
	Host *Host

	System      string // the name of the distribution
	Systemd     int    // the systemd version; 0 if the host wasn't booted with systemd
	MemoryBytes int64
	Store       Disk
	Backups     Disk
	HasStore    bool  // a nats-server of unibus has run here
	Listening   []int // TCP ports
	Addresses   []InterfaceAddress

	ClockOffset      time.Duration // how far its clock is at least ahead of this host's; negative if behind
	IsUnsynchronized bool          // the host reports that its clock isn't synchronized
}

// Disk describes the file system of one of a node's directories.
type Disk struct {
	SizeBytes int64
	FreeBytes int64
	UsedBytes int64 // the space that the directory itself uses
	Device    string
}

// UsableBytes returns the size to which the directory can grow.
func (d Disk) UsableBytes() int64 { return d.FreeBytes + d.UsedBytes }

// InterfaceAddress is an address of a host, with the length of its network's prefix.
type InterfaceAddress struct {
	Interface string
	netip.Prefix
}

const machineBackupDir = "/var/lib/unibus-backup"

// Inspect describes the node's host, and changes nothing. If the host is deployed as a different node, only Probe and
// Host are set in the result.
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
	return m, m.parseFacts(output, began, now())
}

func (m *Machine) isAnotherNode() bool { return m.Name != "" && m.Name != m.Host.Name }

// parseFacts fills in m from the output of the script's machine_facts function. began and ended are the local times
// before and after the script ran, which are used to estimate the host's clock offset.
func (m *Machine) parseFacts(output ScriptOutput, began, ended time.Time) error {
	var unixSeconds int64
	for kind, fields := range map[string][]any{
		"time":    {&unixSeconds},
		"memory":  {&m.MemoryBytes},
		"disk":    {&m.Store.SizeBytes, &m.Store.FreeBytes, &m.Store.UsedBytes, &m.Store.Device},
		"backups": {&m.Backups.SizeBytes, &m.Backups.FreeBytes, &m.Backups.UsedBytes, &m.Backups.Device},
	} {
		if _, err := fmt.Sscan(output.Get(kind), fields...); err != nil {
			return bus.E(bus.Internal, "%s: cannot parse the host's report of its %s: %w", m.Host.Name, kind, err)
		}
	}

	// The host reports sizes in KiB.
	m.MemoryBytes <<= 10
	for _, disk := range []*Disk{&m.Store, &m.Backups} {
		disk.SizeBytes <<= 10
		disk.FreeBytes <<= 10
		disk.UsedBytes <<= 10
	}

	m.ClockOffset = clockOffset(unixSeconds, began, ended)
	m.System = output.Get("system")
	m.Systemd, _ = strconv.Atoi(output.Get("systemd")) // 0 if there is no systemd
	m.HasStore = output.Get("store") != ""
	m.IsUnsynchronized = output.Get("synchronized") == "no"

	for _, line := range output {
		switch fields := strings.Fields(line); {
		case len(fields) == 2 && fields[0] == "missing":
			m.MissingPrograms = append(m.MissingPrograms, fields[1])
		case len(fields) == 2 && fields[0] == "listens":
			if port, err := strconv.ParseUint(fields[1], 16, 16); err == nil { // /proc/net/tcp has ports in hex
				m.Listening = append(m.Listening, int(port))
			}
		case len(fields) == 3 && fields[0] == "address":
			if prefix, err := netip.ParsePrefix(fields[2]); err == nil {
				m.Addresses = append(m.Addresses, InterfaceAddress{fields[1], prefix})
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

// ConfirmHostKey logs in once interactively, so that ssh can ask the operator about an unknown host key. It ignores
// failures, which the next command on the node will report.
func (h *Host) ConfirmHostKey(ctx context.Context) {
	options := []string{"-o", "BatchMode=no", "-o", "NumberOfPasswordPrompts=0"} // these override sshOptions: ssh uses an option's first value
	_ = exec.CommandContext(ctx, "ssh", slices.Concat(options, h.sshOptions(), []string{"--", h.Login(ctx), "true"})...).Run()
}

// ReadClockOffset returns how far the node's clock is ahead of the local clock, or a negative duration if it is behind.
// The measurement is imprecise, so the result is the smallest offset that fits it. now reads the local clock.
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

// clockOffset returns the smallest clock offset that is consistent with a host reporting the time unixSeconds between
// the local times began and ended. It is positive if the host's clock is ahead.
func clockOffset(unixSeconds int64, began, ended time.Time) time.Duration {
	clock := time.Unix(unixSeconds, 0) // rounded down, because versions of date print fractions differently
	return max(clock.Sub(ended), 0) + min(clock.Add(time.Second).Sub(began), 0)
}
