package recovery

import (
	"errors"
	"os"
	"path/filepath"
	"slices"
	"testing"

	"unibus.internal/cli/unibusctl/internal/localfile"
)

func TestPreserveKeepsWhatAChangeDestroys(t *testing.T) {
	dir := t.TempDir()
	check(Keys{"a.nk": []byte("first"), "a-old.nk": []byte("retired"), "offsite/b": []byte("stays")}.write(dir))
	if got := must(Preserve(dir, noon, func() error { return nil })); got.IsChanged || localfile.Exists(filepath.Join(dir, replacedDir)) {
		t.Errorf("no change has left %+v", got)
	}
	failure := errors.New("half done")
	first, err := Preserve(dir, noon, func() error {
		if len(must(filepath.Glob(filepath.Join(dir, replacedDir, "*", "*.nk")))) != 2 {
			t.Error("a crash would lose keys")
		}
		check(Keys{"a.nk": []byte("second")}.Install(dir))
		return failure
	})
	if !errors.Is(err, failure) || !first.IsChanged || !slices.Equal(first.Kept, []string{"a-old.nk", "a.nk"}) {
		t.Errorf("%+v, %v", first, err)
	}
	second := must(Preserve(dir, noon, func() error { return Keys{"a.nk": []byte("third")}.Install(dir) }))
	for in, want := range map[string]string{first.KeptIn: "first", second.KeptIn: "second"} {
		if got := string(must(ReadKeys(in))["a.nk"]); got != want {
			t.Errorf("%s has %q, want %q", in, got, want)
		}
	}
}

func TestPreserveChangesNothingWithoutACopy(t *testing.T) {
	dir := t.TempDir()
	check(os.WriteFile(filepath.Join(dir, replacedDir), []byte("in the way"), 0o600))
	_, err := Preserve(dir, noon, func() error { return errors.New("it was called") })
	wantError(t, err, "nothing was changed")
}
