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

	"unibus.internal/bus/wire/userfile"
	"unibus.internal/cli/unibusctl/internal/localfile"
	"unibus.internal/cli/unibusctl/internal/ops/applied"
	"unibus.internal/cli/unibusctl/internal/ops/inventory"
	"unibus.internal/cli/unibusctl/internal/ops/inventoryedit"
	"unibus.internal/internal/health/scrape"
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

// ApplySecret sets up the secret with which Prometheus scrapes the nodes. The secret itself is stored in directory d,
// and the nodes get its hash through the inventory. mode says whether to keep, add to or replace the existing secrets.
// If the inventory change is rejected, d keeps its previous secret.
func (d Dir) ApplySecret(ctx context.Context, cluster inventoryedit.Cluster, mode SecretChange, rand io.Reader) (Secret, error) {
	// Choose the secret, save a new one in a pending file, and apply its hash. Change calls the function to edit the
	// inventory, and then updates the nodes.
	var secret Secret
	var inventoryPath string
	applyErr := cluster.Change(ctx, func(draft *inventoryedit.Draft) (err error) {
		inventoryPath = draft.File.Path

		// An interrupted run may have saved the hash without applying it. Declare the setting as ours, so that applying
		// it doesn't count as somebody else's change, which would need confirmation.
		draft.AskFor(applied.Setting, inventory.MetricsHashesKey)
		secret, err = d.chooseSecret(draft.Before.MetricsHashes, mode, rand)
		if err != nil || !secret.IsNew {
			return err
		}
		if err := d.stageSecret(secret); err != nil {
			return err
		}
		return draft.File.Set(inventory.MetricsHashesKey, strings.Join(secret.Hashes, ","))
	})

	if !secret.IsNew { // no file is pending
		return secret, applyErr
	}

	// Settle the pending secret even if applyErr is set. If its hash has reached the inventory, some nodes may already
	// require it, although another one was down.
	settleErr := d.settlePendingSecret(secret, inventoryPath)
	return secret, cmp.Or(applyErr, settleErr)
}

// settlePendingSecret makes the pending secret the current one if the inventory lists its hash, and discards it if not.
func (d Dir) settlePendingSecret(secret Secret, inventoryPath string) error {
	inv, err := inventory.Read(inventoryPath)
	if err != nil {
		return err // the outcome is unknown, so leave the pending secret for the next run
	}
	if slices.Contains(inv.MetricsHashes, scrape.Hash(secret.Value)) {
		return d.commitSecret(secret)
	}
	return os.Remove(d.Path(pendingSecretFile))
}

// chooseSecret decides which secret Prometheus should use, and which hashes the inventory should list. hashes are those
// that it lists now. It writes nothing. The modes are:
//   - KeepSecrets: generate a secret only if the cluster has none.
//   - AddSecret: generate one, and keep the others valid.
//   - ReplaceSecrets: generate one, and revoke the others.
//
// A secret in a file is used only if its hash is listed, because another operator may have revoked it after a leak.
func (d Dir) chooseSecret(hashes []string, mode SecretChange, rand io.Reader) (Secret, error) {
	// An interrupted run may have left a new secret in the pending file. In every mode, that takes the place of
	// generating one.
	pending, err := d.readSecretIfListed(pendingSecretFile, hashes)
	if err != nil {
		return Secret{}, err
	}

	// There is nothing to change. Value is "" if this directory has none of the cluster's secrets, which isn't an
	// error.
	if pending == "" && mode == KeepSecrets && len(hashes) > 0 {
		current, err := d.readSecretIfListed(SecretFile, hashes)
		return Secret{Value: current, Hashes: hashes}, err
	}

	// Use the pending secret, whose hash is listed already, or generate one and add its hash. IsNew tells the caller to
	// store it as the current secret.
	secret := Secret{Value: pending, Hashes: hashes, IsNew: true}
	if pending == "" {
		if secret.Value, err = scrape.NewSecret(rand); err != nil {
			return Secret{}, err
		}
		secret.Hashes = append(slices.Clone(hashes), scrape.Hash(secret.Value))
	}
	if mode == ReplaceSecrets {
		secret.Hashes = []string{scrape.Hash(secret.Value)}
	}
	return secret, nil
}

// readSecretIfListed returns the secret in the named file. It returns "" if the file is missing or the secret matches none
// of the hashes.
func (d Dir) readSecretIfListed(name string, hashes []string) (string, error) {
	data, err := userfile.ReadText(d.Path(name))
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
