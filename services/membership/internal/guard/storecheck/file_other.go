//go:build !linux

package storecheck

import "os"

func stat(path string) (fileInfo, error) {
	s, err := os.Stat(path)
	if err != nil {
		return fileInfo{}, err
	}
	return fileInfo{Size: s.Size(), ModTime: s.ModTime().UnixNano()}, nil
}

func dropCache(*os.File) {}
