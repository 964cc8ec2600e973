package objects

import (
	"context"
	"maps"
	"slices"
	"strings"
)

// browser is a Store that can list less than all objects below a directory.
type browser interface {
	namesWith(ctx context.Context, dir, prefix string) ([]string, error)
	subdirs(ctx context.Context, dir string) ([]string, error)
}

// NamesWith returns the names within dir that begin with prefix, in any order. dir must have no directories.
func NamesWith(ctx context.Context, s Store, dir, prefix string) ([]string, error) {
	if b, ok := s.(browser); ok {
		return b.namesWith(ctx, dir, prefix)
	}
	all, err := s.List(ctx, dir)
	return slices.DeleteFunc(slices.Collect(maps.Keys(all)), func(name string) bool { return !strings.HasPrefix(name, prefix) }), err
}

// Subdirs returns the directories in dir that have objects, in any order.
func Subdirs(ctx context.Context, s Store, dir string) ([]string, error) {
	if b, ok := s.(browser); ok {
		return b.subdirs(ctx, dir)
	}
	all, err := s.List(ctx, dir)
	return firstElements(all), err
}

func firstElements(listing map[string]int64) []string {
	found := map[string]bool{}
	for name := range listing {
		if first, _, isDir := strings.Cut(name, "/"); isDir {
			found[first] = true
		}
	}
	return slices.Collect(maps.Keys(found))
}
