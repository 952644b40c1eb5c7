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
	"unibus.internal/cli/unibusctl/internal/localfile"
	"unibus.internal/cli/unibusctl/internal/ops/applied"
	"unibus.internal/cli/unibusctl/internal/ops/inventory"
	"unibus.internal/cli/unibusctl/internal/ops/inventoryedit"
	"unibus.internal/internal/scrape"
)

// SecretChange says what to do with the cluster's existing scrape secrets.
type SecretChange int

const (
	KeepSecrets    SecretChange = iota // generate a secret only if there is none
	ReplaceSecrets                     // generate a secret, and revoke all others
	AddSecret                          // generate a secret, and keep the others
)

// Secret is the scrape secret for a Dir, with the hashes that the inventory must list.
type Secret struct {
	Value  string // empty if the cluster has secrets, but the Dir contains none of them
	Hashes []string
	IsNew  bool // SecretFile does not have it yet
}

// ApplySecret chooses or generates the secret with which Prometheus scrapes the nodes, makes the nodes accept it by
// adding its hash to the inventory, and stores it in d. If the change is rejected, d keeps its previous secret.
func (d Dir) ApplySecret(ctx context.Context, cluster inventoryedit.Cluster, change SecretChange, rand io.Reader) (Secret, error) {
	var secret Secret
	var inventoryPath string
	applyErr := cluster.Change(ctx, func(draft *inventoryedit.Draft) (err error) {
		// Note the path for later. AskFor records that the command is about this setting, even if its value stays the
		// same.
		inventoryPath = draft.File.Path
		draft.AskFor(applied.Setting, inventory.MetricsHashesKey)
		secret, err = d.planSecret(draft.Before.MetricsHashes, change, rand)
		if err != nil || !secret.IsNew {
			return err
		}
		if err := d.stageSecret(secret); err != nil {
			return err
		}
		return draft.File.Set(inventory.MetricsHashesKey, strings.Join(secret.Hashes, ","))
	})

	if !secret.IsNew {
		return secret, applyErr
	}

	// If the new hash has reached the inventory, use the new secret even if applying it failed, for example because a
	// node is down. The other nodes may already require it.
	inv, err := inventory.Read(inventoryPath)
	switch {
	case err != nil: // the outcome is unknown, so leave the staged secret for the next run
	case slices.Contains(inv.MetricsHashes, scrape.Hash(secret.Value)):
		err = d.commitSecret(secret)
	default:
		err = os.Remove(d.Path(pendingSecretFile)) // the hash wasn't saved, so discard the staged secret
	}
	return secret, cmp.Or(applyErr, err)
}

// planSecret chooses the secret to use, given the hashes that are in the inventory. It writes nothing. A stored secret
// whose hash isn't listed is never reused, because another operator may have revoked it after a leak.
func (d Dir) planSecret(hashes []string, change SecretChange, rand io.Reader) (Secret, error) {
	// An interrupted run may have left a new secret in the pending file. If its hash is listed, that secret is adopted
	// below.
	pending, err := d.readValidSecret(pendingSecretFile, hashes)
	if err != nil {
		return Secret{}, err
	}

	// Keep the cluster's existing secrets. The value is empty if this directory has none of them.
	if pending == "" && change == KeepSecrets && len(hashes) > 0 {
		current, err := d.readValidSecret(SecretFile, hashes)
		return Secret{Value: current, Hashes: hashes}, err
	}

	// Use the pending secret, or generate one. IsNew says that it has yet to be stored as the current secret.
	secret := Secret{Value: pending, Hashes: hashes, IsNew: true}
	if pending == "" {
		if secret.Value, err = scrape.NewSecret(rand); err != nil {
			return Secret{}, err
		}
		secret.Hashes = append(slices.Clone(hashes), scrape.Hash(secret.Value))
	}
	if change == ReplaceSecrets {
		secret.Hashes = []string{scrape.Hash(secret.Value)}
	}
	return secret, nil
}

// readValidSecret returns the secret in the named file. It returns "" if the file is missing or the secret matches none
// of the hashes.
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

// stageSecret saves a new secret to a temporary name before its hash is used anywhere, so that an interrupted command
// can continue with it. Prometheus keeps using the previous secret until commitSecret.
func (d Dir) stageSecret(s Secret) error {
	if err := d.create(); err != nil {
		return err
	}
	return localfile.Replace(d.Path(pendingSecretFile), []byte(s.Value+"\n"), 0o600)
}

// commitSecret moves a staged secret into the file that Prometheus reads. That file keeps its owner and mode.
func (d Dir) commitSecret(s Secret) error {
	if err := localfile.ReplaceSecret(d.Path(SecretFile), []byte(s.Value+"\n")); err != nil {
		return err
	}
	return os.Remove(d.Path(pendingSecretFile))
}
