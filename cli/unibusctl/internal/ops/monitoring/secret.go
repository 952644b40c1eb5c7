package monitoring

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"slices"
	"strings"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/ops/applied"
	"unibus.internal/cli/unibusctl/internal/ops/inventory"
	"unibus.internal/cli/unibusctl/internal/ops/inventoryedit"
	"unibus.internal/cli/unibusctl/internal/term"
	"unibus.internal/internal/scrape"
)

// SecretChange says what becomes of the secrets that a cluster has.
type SecretChange int

const (
	KeepSecrets    SecretChange = iota // make one only if there is none
	ReplaceSecrets                     // make one, and end all others
	AddSecret                          // make one beside the others
)

// Secret is the secret of a Dir, with the hashes that the inventory must have.
type Secret struct {
	Value  string // empty if the cluster has secrets, and the Dir none of them
	Hashes []string
	IsNew  bool // SecretFile does not have it yet
}

// ApplySecret makes the nodes accept the secret of d. A change that is refused leaves the former secret in d. One that has
// reached the inventory leaves the new one even if it then fails, as with a node down, because the other nodes may demand it.
func (d Dir) ApplySecret(ctx context.Context, cluster inventoryedit.Cluster, change SecretChange, rand io.Reader) (Secret, error) {
	var s Secret
	var inventoryPath string
	applyErr := cluster.Change(ctx, func(draft *inventoryedit.Draft) (err error) {
		inventoryPath = draft.File.Path
		draft.AskFor(applied.Setting, inventory.MetricsHashesKey)
		s, err = d.planSecret(draft.Before.MetricsHashes, change, rand)
		if err != nil || !s.IsNew {
			return err
		}
		if err := d.stageSecret(s); err != nil {
			return err
		}
		return draft.File.Set(inventory.MetricsHashesKey, strings.Join(s.Hashes, ","))
	})
	if !s.IsNew {
		return s, applyErr
	}
	inv, err := inventory.Read(inventoryPath)
	switch {
	case err != nil:
	case slices.Contains(inv.MetricsHashes, scrape.Hash(s.Value)):
		err = d.commitSecret(s)
	default:
		err = os.Remove(d.Path(pendingSecretFile))
	}
	return s, cmp.Or(applyErr, err)
}

// planSecret chooses the secret for a cluster whose inventory has these hashes. It writes nothing. A secret without its hash
// there is never used again, because another operator may have ended it after a leak.
func (d Dir) planSecret(hashes []string, change SecretChange, rand io.Reader) (Secret, error) {
	pending, err := d.readValidSecret(pendingSecretFile, hashes)
	if err != nil {
		return Secret{}, err
	}
	if pending == "" && change == KeepSecrets && len(hashes) > 0 {
		current, err := d.readValidSecret(SecretFile, hashes)
		return Secret{Value: current, Hashes: hashes}, err
	}
	s := Secret{Value: pending, Hashes: hashes, IsNew: true}
	if pending == "" {
		if s.Value, err = scrape.NewSecret(rand); err != nil {
			return Secret{}, err
		}
		s.Hashes = append(slices.Clone(hashes), scrape.Hash(s.Value))
	}
	if change == ReplaceSecrets {
		s.Hashes = []string{scrape.Hash(s.Value)}
	}
	return s, nil
}

// readValidSecret returns the secret in a file, or "" if there is none with one of the hashes.
func (d Dir) readValidSecret(name string, hashes []string) (string, error) {
	data, err := bus.ReadText(d.Path(name))
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return "", fmt.Errorf("cannot read the metrics secret: %w", err)
	}
	secret := strings.TrimSpace(string(data))
	if !(scrape.Access{Hashes: hashes}).Allows(secret) {
		return "", nil
	}
	return secret, nil
}

// stageSecret saves a new secret before its hash goes anywhere, so that an interrupted command can go on with it. Prometheus
// keeps the former one until commitSecret.
func (d Dir) stageSecret(s Secret) error {
	if err := d.create(); err != nil {
		return err
	}
	return term.WriteFile(d.Path(pendingSecretFile), []byte(s.Value+"\n"), 0o600, true)
}

// commitSecret gives a staged secret to Prometheus. The file keeps its owner and mode.
func (d Dir) commitSecret(s Secret) error {
	if err := term.ReplaceSecret(d.Path(SecretFile), []byte(s.Value+"\n")); err != nil {
		return err
	}
	return os.Remove(d.Path(pendingSecretFile))
}
