package storecheck

import (
	"errors"
	"os"
	"path/filepath"
)

// This file protects the positions of single-replica consumers that the server has forgotten. No other node has those
// positions, and the server deletes the files of every consumer without an assignment 30 seconds after its start.

// keptConsumersDir is where the copies are. It is inside the stream's directory, so it's deleted with the stream.
const keptConsumersDir = "unassigned"

// keepUnassignedConsumers copies the files of the single-replica consumers that aren't in the metadata, and drops the
// copies of those that are. If shouldRestore is set, it also puts back what the server has deleted. That revives no
// consumer, because the server runs only those in its metadata. The server must be stopped.
func (s *Store) keepUnassignedConsumers(shouldRestore bool) error {
	reader := s.newMetadataReader()
	if _, err := reader.update(); err != nil || reader.replay.Last() == 0 {
		return nil //nolint:nilerr // the search for corruption deals with unreadable metadata, and Watch reports it
	}

	isReplicated := map[[3]string]bool{}
	for _, group := range s.groups {
		isReplicated[[3]string{group.Metadata.Account, group.Metadata.Stream, group.Metadata.Consumer}] = true
	}

	var errs []error
	accounts, err := listDir(s.root)
	for _, account := range accounts {
		streams, _ := listDir(filepath.Join(s.root, account, "streams")) // not everything in the store is an account
		for _, name := range streams {
			needsCopy := func(consumer string) bool {
				return !isReplicated[[3]string{account, name, consumer}] && !reader.replay.HasConsumer(account, name, consumer)
			}
			errs = append(errs, keepConsumersOf(filepath.Join(s.root, account, "streams", name), needsCopy, shouldRestore))
		}
	}
	return errors.Join(append(errs, err)...)
}

// keepConsumersOf updates the copies of one stream's consumers.
func keepConsumersOf(streamDir string, needsCopy func(consumer string) bool, shouldRestore bool) error {
	liveDir := filepath.Join(streamDir, "obs")
	keptDir := filepath.Join(streamDir, keptConsumersDir)
	live, liveErr := listDir(liveDir)
	kept, keptErr := listDir(keptDir)
	errs := []error{liveErr, keptErr}

	for _, name := range kept {
		switch {
		case !needsCopy(name):
			errs = append(errs, os.RemoveAll(filepath.Join(keptDir, name)))
		case shouldRestore && !exists(filepath.Join(liveDir, name)):
			errs = append(errs, replaceWithCopy(filepath.Join(liveDir, name), filepath.Join(keptDir, name), streamDir))
		}
	}
	for _, name := range live {
		if needsCopy(name) {
			errs = append(errs, replaceWithCopy(filepath.Join(keptDir, name), filepath.Join(liveDir, name), streamDir))
		}
	}
	return errors.Join(errs...)
}

// replaceWithCopy makes the directory to a copy of from. It prepares the copy in scratchDir, so that an interruption
// leaves no partial one.
func replaceWithCopy(to, from, scratchDir string) error {
	scratch := filepath.Join(scratchDir, keptConsumersDir+".tmp")
	if err := errors.Join(os.RemoveAll(scratch), os.Mkdir(scratch, 0o700)); err != nil {
		return err
	}
	if err := os.CopyFS(scratch, os.DirFS(from)); err != nil {
		return err
	}
	if err := errors.Join(os.MkdirAll(filepath.Dir(to), 0o700), os.RemoveAll(to)); err != nil {
		return err
	}
	return moveDurably(scratch, to)
}
