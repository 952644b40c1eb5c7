package nodeconf

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"

	"unibus.internal/cli/unibusctl/internal/localfile"
	"unibus.internal/cli/unibusctl/internal/ops/pki"
)

// Secret is a cluster secret that can be rotated while the nodes run, because they accept its old and new values at the same
// time.
type Secret struct {
	Name         string
	file         string                                    // file name in the secrets directory, beside NAME-next and NAME-old
	generate     func(path string, random io.Reader) error // the command that activates a rotation stage, once the nodes have the new files
	ApplyCommand string                                    // command that applies a stage on the nodes when they have the new files
}

// Secrets returns all secrets that can be rotated without downtime. Each has its name, its file, a function that
// generates a new value, and the command that makes the nodes use it: a reload for the route password, and a restart
// for the keys.
func Secrets() []Secret {
	const restart = "unibusctl cluster rollout upgrade"
	const reload = "unibusctl cluster rollout reload"
	all := []Secret{{
		"route-password", routePasswordFile,
		func(path string, random io.Reader) error { return makePassword(path, random, true /* force */) }, reload,
	}}

	for _, k := range Keys() {
		all = append(all, Secret{k.Name, k.File(), func(path string, random io.Reader) error {
			_, err := makeKey(path, k.Prefix, random, true /* force */)
			return err
		}, restart})
	}
	return all
}

// completedStage returns the last completed stage of the secret's rotation, or "" if no rotation is in progress. It
// infers the stage from the files in dir. The trust stage creates NAME-next. The issue stage writes NAME-old and then
// renames NAME-next to NAME, so it is incomplete while both exist. The retire stage deletes NAME-old.
func (s Secret) completedStage(dir string) string {
	switch {
	case localfile.Exists(filepath.Join(dir, pki.GenerationPath(s.file, "next"))):
		return pki.StageTrust
	case localfile.Exists(filepath.Join(dir, pki.GenerationPath(s.file, "old"))):
		return pki.StageIssue
	}
	return ""
}

// IsBeingRotated reports whether dir has both an old and a new value of the secret.
func (s Secret) IsBeingRotated(dir string) bool { return s.completedStage(dir) != "" }

// ResumeStage returns the stage at which to start or continue a full rotation of the secret, whose stages are trust,
// issue and retire. An interrupted rotation repeats the last stage that was completed in dir, because the nodes may not
// have it yet.
//
// isUnapplied is true if some node lacks the secret's current files. That is the only sign of an interrupted retire
// stage, which leaves no trace in dir.
func (s Secret) ResumeStage(dir string, isUnapplied bool) string {
	switch done := s.completedStage(dir); {
	case done != "":
		return done
	case isUnapplied:
		return pki.StageRetire
	}
	return pki.StageTrust
}

// IsStagePending reports whether the given stage of the secret's rotation has yet to be applied. It returns a bus.Conflict
// error if another stage must come first.
func (s Secret) IsStagePending(dir, stage string) (bool, error) {
	done := s.completedStage(dir)
	if err := s.checkStageOrder(done, stage); err != nil {
		return false, err
	}
	isRetired := done == "" && stage == pki.StageRetire // the last stage ends the rotation, which then looks like none
	return done != stage && !isRetired, nil
}

func (s Secret) checkStageOrder(done, want string) error {
	return pki.CheckStageOrder(done, want, "the new "+s.Name+" is in use already", "there is no new "+s.Name,
		"the new "+s.Name+" is not in use yet")
}

// ApplyStage updates the secrets directory for one stage of the secret's rotation. The trust stage generates the next
// value, the issue stage makes it current, and the retire stage deletes the old value. After a crash, a second call
// completes the stage. If the stage is already done, it changes nothing.
func (s Secret) ApplyStage(dir, stage string, random io.Reader) error {
	// The gateway's key may be derived from other keys. Save it first, so that the rotation doesn't change it too.
	if err := saveDerivedGatewayKey(dir); err != nil {
		return err
	}

	current := filepath.Join(dir, s.file)
	next := filepath.Join(dir, pki.GenerationPath(s.file, "next"))
	old := filepath.Join(dir, pki.GenerationPath(s.file, "old"))

	switch stage {
	case pki.StageTrust:
		if localfile.Exists(next) {
			return nil
		}
		return s.generate(next, random)
	case pki.StageIssue:
		if !localfile.Exists(next) {
			return nil
		}
		return pki.PromoteNext(current, "put the new "+s.Name+" in its place")
	}

	// The retire stage.
	if err := os.Remove(old); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return fmt.Errorf("cannot remove the old %s: %w", s.Name, err)
	}
	return nil
}
