package storecheck

import (
	"os"
	"path/filepath"
	"testing"
)

func TestForgottenConsumerKeepsItsPosition(t *testing.T) {
	streamDir := t.TempDir()
	state := filepath.Join(streamDir, "obs", "c", "o.dat")
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	isUnassigned := func(string) bool { return true }
	isAssigned := func(string) bool { return false }

	must(os.MkdirAll(filepath.Dir(state), 0o700))
	must(os.WriteFile(state, []byte("position"), 0o600))
	must(keepConsumersOf(streamDir, isUnassigned, false /* shouldRestore */))
	must(os.RemoveAll(filepath.Dir(state))) // as the server does

	must(keepConsumersOf(streamDir, isUnassigned, false /* shouldRestore */))
	if exists(state) {
		t.Error("the files are back on a node that has forgotten nothing")
	}
	must(keepConsumersOf(streamDir, isUnassigned, true /* shouldRestore */))
	if got, _ := os.ReadFile(state); string(got) != "position" {
		t.Errorf("the state is %q", got)
	}

	must(keepConsumersOf(streamDir, isAssigned, true /* shouldRestore */))
	if !exists(state) || exists(filepath.Join(streamDir, keptConsumersDir, "c")) {
		t.Error("an assigned consumer must keep its files, and lose its copy")
	}
}
