package remote

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/diag"
	"unibus.internal/cli/unibusctl/internal/dialog"
	"unibus.internal/cli/unibusctl/internal/ops/inventory"
	"unibus.internal/internal/natsd/stream"
	"unibus.internal/internal/wording"
)

// The requirements for a host, from docs/operate/requirements.md.
const (
	oldestSystemd      = 252
	maxClockOffset     = 2 * time.Second
	nodeMemoryBytes    = 2 << 30
	kernelMemoryBytes  = 384 << 20 // memory that a 2 GiB host may leave out of its reported total
	minNodeMemoryBytes = 768 << 20
)

// Check compares the host's system, clock, memory, disk and ports with what its node in inv needs. A critical finding
// means that the node wouldn't work. Each finding's File field holds the node's name.
func (m *Machine) Check(inv *inventory.Inventory) diag.Findings {
	if m.isAnotherNode() {
		return m.finding(diag.Critical, "name another machine", "%s is node %s already", m.Host.SSH, m.Name)
	}
	return slices.Concat(m.checkSystem(), m.checkClock(), m.checkMemory(), m.checkDisk(inv),
		m.checkAccounts(inv), m.checkPorts(inv))
}

func (m *Machine) finding(s diag.Severity, fix, format string, args ...any) diag.Findings {
	return diag.Findings{{Severity: s, File: m.Host.Name, Problem: fmt.Sprintf(format, args...), Fix: fix}}
}

// checkSystem checks that the host runs a recent enough systemd and has the required programs.
func (m *Machine) checkSystem() diag.Findings {
	const newerSystem = "use Debian 12, or another Linux that is at least as new"
	switch {
	case m.Systemd == 0:
		return m.finding(diag.Critical, newerSystem, "it does not run systemd")
	case m.Systemd < oldestSystemd:
		return m.finding(diag.Critical, newerSystem, "it has systemd %d, and needs %d", m.Systemd, oldestSystemd)
	case len(m.MissingPrograms) > 0:
		return m.finding(diag.Critical, "install that with its package manager", "it has no %s", strings.Join(m.MissingPrograms, ", "))
	}
	return nil
}

// checkClock checks that the host's clock is synchronized and close to the operator's.
func (m *Machine) checkClock() diag.Findings {
	const fix = "run an NTP client, such as chrony, on the machine whose clock is wrong"
	offset := m.ClockOffset.Abs().Round(time.Second)
	switch {
	case m.ClockOffset > maxClockOffset:
		return m.finding(diag.Critical, fix, "its clock is %s ahead of yours", offset)
	case m.ClockOffset < -maxClockOffset:
		return m.finding(diag.Critical, fix, "its clock is %s behind yours", offset)
	case m.IsUnsynchronized:
		return m.finding(diag.Warning, "run an NTP client, such as chrony", "its clock is not synchronized")
	}
	return nil
}

// checkMemory warns if the host has less than the recommended memory. Less than the minimum is critical.
func (m *Machine) checkMemory() diag.Findings {
	if m.MemoryBytes >= nodeMemoryBytes-kernelMemoryBytes { // a host reports a little less than it has, because its kernel keeps some
		return nil
	}
	severity := diag.Warning
	if m.MemoryBytes < minNodeMemoryBytes {
		severity = diag.Critical
	}
	return m.finding(severity, "use a larger machine", "it has %s of memory, and needs %s",
		wording.FormatSize(m.MemoryBytes), wording.FormatSize(nodeMemoryBytes))
}

// checkDisk checks that the host has room for the inventory's storage size, and then for its backups.
func (m *Machine) checkDisk(inv *inventory.Inventory) diag.Findings {
	storeBytes := int64(inv.StorageGB) << 30
	if m.Store.UsableBytes() < storeBytes {
		return m.finding(diag.Critical, "mount a larger disk there", "it has %s for %s, and needs %s",
			wording.FormatSize(m.Store.UsableBytes()), m.Host.State, wording.FormatSize(storeBytes))
	}
	return m.checkBackupDisk(inv)
}

// checkBackupDisk warns if the backups that the node keeps wouldn't fit on its disk once its store is full. This is
// only a warning, because few stores are full, and a backup that doesn't fit fails harmlessly.
func (m *Machine) checkBackupDisk(inv *inventory.Inventory) diag.Findings {
	const gib = 1 << 30
	keptBackups := inv.Backup.KeptOn(m.Host.Name)
	if keptBackups == 0 {
		return nil
	}

	// The store can grow to unibus's own limit, plus this node's share of each account's limit.
	maxStoreBytes := int64(inv.StorageGB) * gib
	for _, account := range inv.Accounts {
		maxStoreBytes += account.Limits.Disk / stream.Replicas
	}

	// Work out how many GiB of messages can be backed up. If the store is on the same disk, each GiB of messages needs
	// room there too.
	availableBytes := m.Backups.UsableBytes()
	needPerGiB := inventory.BackupDiskNeed(keptBackups, gib)
	if m.Backups.Device == m.Store.Device {
		availableBytes += m.Store.UsedBytes
		needPerGiB += gib
	}
	fittingGiB := availableBytes / needPerGiB
	if fittingGiB >= maxStoreBytes/gib {
		return nil
	}

	return m.finding(diag.Warning, "for more, mount a larger disk at "+machineBackupDir,
		"keeping %s, its disk is enough for at most %d GiB of messages", wording.Pluralize(keptBackups, "backup"), fittingGiB)
}

// checkAccounts warns if the application accounts' limits add up to more disk or memory than the host has.
func (m *Machine) checkAccounts(inv *inventory.Inventory) (findings diag.Findings) {
	for _, warning := range SpaceWarnings(inv, m) {
		problem := "it" + strings.TrimPrefix(warning, m.Host.Name)
		findings = append(findings, m.finding(diag.Warning, "lower the limits, or use a larger machine", "%s", problem)...)
	}
	return findings
}

// checkPorts reports the node's ports on which another program is already listening.
func (m *Machine) checkPorts(inv *inventory.Inventory) (findings diag.Findings) {
	if m.HasStore { // unibus has run here before, so the listeners may be the node's own
		return nil
	}

	ports := inv.PortsInUse(m.Host.Node)
	for _, name := range slices.Sorted(maps.Keys(ports)) {
		if port := ports[name]; slices.Contains(m.Listening, port) {
			fix := fmt.Sprintf("stop that program, or set another %s_PORT in the inventory", strings.ToUpper(name))
			findings = append(findings, m.finding(diag.Critical, fix, "another program listens on port %d", port)...)
		}
	}
	return findings
}

// ReportMachines prints the warnings among the findings about hosts, and combines the critical ones into the returned
// error.
func ReportMachines(c dialog.Session, findings diag.Findings) error {
	// Merge identical problems on several nodes into one finding. File holds the node names.
	var merged diag.Findings
	for _, f := range findings {
		if i := slices.IndexFunc(merged, func(g diag.Finding) bool { return g.Problem == f.Problem }); i >= 0 {
			merged[i].File += ", " + f.File
		} else {
			merged = append(merged, f)
		}
	}

	var problems, fixes []string
	for _, f := range merged {
		if f.File != "" {
			f.Problem = f.File + ": " + f.Problem
		}
		if f.Severity != diag.Critical {
			c.Infof("WARNING: %s: %s", f.Problem, f.Fix)
			continue
		}
		problems = append(problems, f.Problem)
		if !slices.Contains(fixes, f.Fix) {
			fixes = append(fixes, f.Fix)
		}
	}

	if len(problems) == 0 {
		return nil
	}
	return bus.E(bus.Conflict, "%s", strings.Join(problems, "; ")).WithHint("%s", bus.ShellLiteral(strings.Join(fixes, "; ")))
}
