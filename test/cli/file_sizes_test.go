package cli

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"unibus.internal/bus/wire/userfile"
	"unibus.internal/test/cluster"
	"unibus.internal/test/tier"
)

const (
	aboveFileLimit      = "the file is too large (the limit is 64 MiB)"
	aboveKeyLimit       = "is too large for a key"
	aboveInventoryLimit = "the file is too large (the limit is 4 MiB)"
)

// oversizedInputs maps command lines to the error that each must print if ./huge is 3 GB of zeros. A flag that shares its code
// between commands, such as --inventory, needs only one line.
var oversizedInputs = map[string]string{
	"whoami --profile ./huge":  aboveKeyLimit,
	"whoami --ca ./huge":       aboveFileLimit,
	"whoami --identity ./huge": aboveKeyLimit,
	"identity show ./huge":     aboveKeyLimit,
	"room inherit ./huge":      aboveKeyLimit,

	"room pub secrets hello --trust ./huge":               aboveFileLimit,
	"room sub ops --exec true --state ./huge":             aboveFileLimit,
	"room pager ops --env-file ./huge":                    "is larger than 1.0 MiB",
	"hook create ops --name ci --template ./huge":         aboveFileLimit,
	"api POST /v1/rooms --data @./huge":                   "is larger than 64 KiB",
	"join API_URL --invite-file ./huge --profile other":   aboveKeyLimit,
	"workload test ./huge":                                "the limit is 32 KiB",
	"issuer add ci https://ci.invalid --keys ./huge":      aboveFileLimit,
	"issuer add ci https://ci.invalid --issuer-ca ./huge": aboveFileLimit,
	"apply ./huge":                                           "is larger than 16 MiB",
	"sso test ./huge":                                        "is larger than 16 MiB",
	"--direct import ./huge":                                 "the line has more than 16384 bytes",
	"audit verify ./huge --signer SIGNER":                    "a line is longer than 2 MiB",
	"--direct bootstrap --handle ann --out ./huge":           aboveKeyLimit,
	"account import ./huge":                                  aboveInventoryLimit,
	"migrate plan ./huge":                                    "at most 8 MiB",
	"migrate tokens ./huge --out tokens":                     "is larger than 16 MiB",
	"migrate check shop --from NATS_URL --from-creds ./huge": aboveFileLimit,
	"migrate check shop --from NATS_URL --from-ca ./huge":    aboveFileLimit,

	"proxy --account shop --listen LISTEN --credential ./huge":                                                                         aboveKeyLimit,
	"proxy --account shop --listen LISTEN --token-file ./huge --nats-url NATS_URL --ca CA":                                             aboveKeyLimit,
	"proxy --account shop --listen LISTEN --credential app --tls-cert ./huge --tls-key TLS_KEY":                                        aboveFileLimit,
	"proxy --account shop --listen LISTEN --credential app --tls-cert TLS_CERT --tls-key ./huge":                                       aboveKeyLimit,
	"proxy --account shop --listen LISTEN --credential app --tls-cert TLS_CERT --tls-key TLS_KEY --client-name app --client-ca ./huge": aboveFileLimit,

	"--direct user list --ops-seed ./huge":                          aboveKeyLimit,
	"cluster reload --sys-seed ./huge":                              aboveKeyLimit,
	"cluster check --deep --bus-seed ./huge":                        aboveKeyLimit,
	"cluster apply --inventory ./huge":                              aboveInventoryLimit,
	"pki init --dir pki --client-ca ./huge --client-ca-key TLS_KEY": aboveFileLimit,
	"pki init --dir pki --client-ca CA --client-ca-key ./huge":      aboveKeyLimit,

	"cluster init --inventory new.env --dry-run --backup-place offsite:bus --backup-secret ./huge": "limited to 256 KiB",

	"--direct backup create --out full --recipients-file ./huge":                           aboveFileLimit,
	"backup state --exec true --recipients-file safe.key.pub --membership-seed ./huge":     aboveKeyLimit,
	"recovery create --out other.age --recipients-file ./huge":                             aboveFileLimit,
	"recovery create --out other.age --passphrase-file ./huge":                             aboveKeyLimit,
	"recovery verify recovery.age --age-identity ./huge":                                   aboveKeyLimit,
	"recovery verify ./huge --age-identity safe.key":                                       "the limit is 4 MiB",
	"recovery use ./huge --age-identity safe.key --handle ann --dir used":                  "the limit is 4 MiB",
	"recovery restore ./huge --age-identity safe.key --handle ann --dir rebuilt --dry-run": "the limit is 4 MiB",
}

// untriedInputs lists the flags and commands whose FILE isn't tried, and why. Most of them need no size limit.
var untriedInputs = map[string]string{
	"--ssh-config":    "only ssh reads it",
	"--recovery-file": "it is only written",
	"--secrets-out":   "it is only appended to",
	"--save":          "it is only written",
	"audit export":    "it is appended to, and only its end is read",
	"room get":        "it is only written",
	"room put":        "it is streamed",

	// "cluster init" reads these only after it has logged in to the hosts.
	"--recovery-passphrase-file": "test/fleet/init.sh tries it",
	"--recovery-recipients-file": "test/fleet/init.sh tries it",

	"--backup": "backups can have any size", "--state-backup": "a backup", "--from": "a backup of one stream",
	"backup drill": "a backup", "backup extract": "a backup", "backup verify": "a backup", "cluster convert": "a backup",
	"restore": "a backup",
}

// Each flag or argument that the command reference calls FILE is either tried with an oversized file, or has a reason why not.
func TestEveryFileFlagHasASizeLimit(t *testing.T) {
	t.Parallel()
	reference, err := os.ReadFile(cluster.RepositoryFile("docs/reference/commands.md"))
	if err != nil {
		t.Fatal(err)
	}
	inputs := regexp.MustCompile("(?m)^- `(?:-\\w, )?(--[\\w-]+) FILE`|^Usage: unibusctl ([a-z -]+) \\[flags\\].*FILE").FindAllStringSubmatch(string(reference), -1)
	if len(inputs) < 100 {
		t.Fatalf("found only %d flags and arguments for files", len(inputs))
	}
	for _, input := range inputs {
		name := input[1] + input[2]
		isTried := false
		for line := range oversizedInputs {
			isTried = isTried || strings.Contains(" "+line, " "+name+" ./huge")
		}
		if !isTried && untriedInputs[name] == "" {
			t.Errorf("%s takes a file: read it with userfile.ReadFile and add it to oversizedInputs, or add it to untriedInputs", name)
		}
	}
}

// A command that is given 3 GB of zeros in place of a small file fails with a clear error. It needs little memory and CPU time.
func TestOversizedFilesAreRejected(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	l := cluster.NewLocalRunner(t)
	home := func(name string) string { return filepath.Join(l.Home, name) }
	for _, args := range [][]string{
		{"local", "up"},
		{"account", "add", "shop"},
		{"room", "create", "ops", "--durable"},
		{"room", "create", "secrets", "--encrypted"},
		{"credential", "create", "app", "--account", "shop", "--out", home("app")},
		{"backup", "key", "--out", home("safe.key")},
		{"recovery", "create", "--recipients-file", home("safe.key.pub"), "--out", home("recovery.age")},
	} {
		l.CLI(l.Home, 0, "", args...)
	}
	// A sparse file takes no disk space.
	if err := errors.Join(os.WriteFile(home("huge"), nil, 0o600), os.Truncate(home("huge"), 3<<30)); err != nil {
		t.Fatal(err)
	}
	described, tls := l.Describe(), filepath.Join(l.Dir, "n1", "etc", "tls")
	operator, err := userfile.ReadSeed(described.OpsSeed)
	if err != nil {
		t.Fatal(err)
	}
	signer, _ := operator.PublicKey() // a seed has one
	values := map[string]string{
		"API_URL": described.APIURLs[0], "NATS_URL": described.NATSURLs[0], "CA": described.CA,
		"TLS_CERT": filepath.Join(tls, "server.crt"), "TLS_KEY": filepath.Join(tls, "server.key"),
		"LISTEN": fmt.Sprintf("127.0.0.1:%d", cluster.FreePort(t)), "SIGNER": signer,
	}
	for line, want := range oversizedInputs {
		args := strings.Fields(line)
		for i, word := range args {
			if value, ok := values[word]; ok {
				args[i] = value
			}
		}
		out, state := runWithCaps(t, l, args)
		const maxMemoryKiB = 200 << 10
		usedKiB := state.SysUsage().(*syscall.Rusage).Maxrss
		if isRejected := state.ExitCode() > 0 && strings.Contains(out, want); !isRejected || usedKiB > maxMemoryKiB {
			t.Errorf("%s: %v after using %d MiB, want the error %q:\n%.1000s", line, state, usedKiB>>10, want, out)
		}
	}
	if info, err := os.Stat(home("huge")); err != nil || info.Size() != 3<<30 {
		t.Errorf("a command has overwritten the file: %v", err)
	}
}

// runWithCaps runs unibusctl in the runner's home directory, with at most 2 GiB of address space and 3 seconds of CPU time.
func runWithCaps(t *testing.T, l *cluster.LocalRunner, args []string) (output string, state *os.ProcessState) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	plain := l.CLICommand(l.Home, args...)
	cmd := exec.CommandContext(ctx, "sh", slices.Concat([]string{"-c", `ulimit -v 2097152 && ulimit -t 3 && exec "$@"`, "sh"}, plain.Args)...)
	cmd.Dir = l.Home
	cmd.Env = append(plain.Env, "PATH="+l.Bin) // without ssh, no command can log in to a host
	out, err := cmd.CombinedOutput()
	if cmd.ProcessState == nil {
		t.Fatal(err)
	}
	return string(out), cmd.ProcessState
}
