package remote

import (
	"strings"
	"testing"
	"time"

	"unibus.internal/cli/unibusctl/internal/diag"
	"unibus.internal/cli/unibusctl/internal/ops/inventory"
)

// fitMachineFacts are those of a machine that is sold with 2 GiB and 100 GiB.
const fitMachineFacts = `systemd 252
memory 1900000
disk 104857600 94371840 0 7
backups 104857600 94371840 0 7
listens 0016
address eth0 10.0.0.1/24
synchronized yes
time 1001`

func TestMachineCheck(t *testing.T) {
	inv := &inventory.Inventory{StorageGB: 16, Backup: inventory.BackupSettings{Keep: 2}}
	for _, c := range []struct {
		facts    string // come first, and so count
		severity diag.Severity
		want     string
	}{
		{"", diag.OK, ""},
		{"systemd 249", diag.Critical, "systemd 249, and needs 252"},
		{"systemd ", diag.Critical, "does not run systemd"},
		{"missing gzip", diag.Critical, "has no gzip"},
		{"time 1009", diag.OK, ""}, // a slow login explains it
		{"time 1013", diag.Critical, "3s ahead"},
		{"time 997", diag.OK, ""}, // it may be nearly 998
		{"time 996", diag.Critical, "3s behind"},
		{"synchronized no", diag.Warning, "not synchronized"},
		{"memory 1000000", diag.Warning, "of memory"},
		{"memory 500000", diag.Critical, "of memory"},
		{"disk 20971520 10485760 0 8", diag.Critical, "10.0 GiB for /var/lib/unibus, and needs 16.0 GiB"},
		{"disk 20971520 10485760 8388608 8", diag.OK, ""},
		{"backups 73400320 73400320 0 8", diag.OK, ""},
		{"backups 73400320 73400320 0 7\ndisk 73400320 73400320 0 7", diag.Warning, "at most 14 GiB"},
		{"backups 8388608 8388608 0 8", diag.Warning, "at most 2 GiB"},
		{"listens 109A", diag.Critical, "port 4250"},
		{"listens 109A\nstore /var/lib/unibus", diag.OK, ""},
	} {
		m := &Machine{Host: &Host{Name: "n1", Ports: inventory.DefaultPorts(), State: State}}
		if err := m.parseFacts(strings.Split(c.facts+"\n"+fitMachineFacts, "\n"), time.Unix(1000, 0), time.Unix(1010, 0)); err != nil {
			t.Fatal(err)
		}
		got := m.Check(inv)
		if got.Worst() != c.severity || (len(got) > 0 && !strings.Contains(got[0].Problem, c.want)) {
			t.Errorf("%q: %v", c.facts, got)
		}
	}
}

func FuzzMachineFacts(f *testing.F) {
	f.Add(fitMachineFacts)
	f.Add("disk x\naddress eth0\nlistens")
	f.Fuzz(func(_ *testing.T, facts string) {
		m := &Machine{Host: &Host{}}
		if m.parseFacts(strings.Split(facts, "\n"), time.Time{}, time.Time{}) == nil {
			m.Check(&inventory.Inventory{StorageGB: 16, Backup: inventory.BackupSettings{Keep: 2}})
		}
	})
}

func TestProgramsOfBackupCommands(t *testing.T) {
	for line, want := range map[string]string{
		`rclone --config rclone.conf rcat offsite:$NAME`:    "rclone",
		`ssh host "cat >$NAME.new && rename it; sync"`:      "ssh",
		`. ./env; KEY="a b" /opt/aws s3 cp - x 2>&1 | tail`: "/opt/aws tail",
		`KEY=$(cat key file) ./upload`:                      "",
	} {
		if got := strings.Join(programsOf(line), " "); got != want {
			t.Errorf("%s: %q, want %q", line, got, want)
		}
	}
}
