package localfile

import (
	"io/fs"
	"math"
	"os"
)

// These fallbacks are untested on Windows. docs/operate/install.md lists their limitations.

func Lock(*os.File) error { return nil }

func DiskSpace(string) (free, size uint64, err error) { return math.MaxInt64, math.MaxInt64, nil }

func keepOwner(*os.File, fs.FileInfo) {}
