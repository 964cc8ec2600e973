package vdisk_test

import (
	"context"
	"fmt"
	"log"
	"os"

	"github.com/opencurve/curve-nbd/gateway/vdisk"
)

func Example() {
	ctx := context.Background()
	dir, err := os.MkdirTemp("", "volumes")
	if err != nil {
		log.Fatal(err)
	}
	defer os.RemoveAll(dir)

	store, err := vdisk.OpenDir(dir, vdisk.Options{})
	if err != nil {
		log.Fatal(err)
	}
	defer store.Close()
	if err := store.Create(ctx, "db", 10<<30); err != nil {
		log.Fatal(err)
	}
	disk, err := store.Open(ctx, "db")
	if err != nil {
		log.Fatal(err)
	}
	if _, err := disk.WriteAt([]byte("hello"), 4096); err != nil {
		log.Fatal(err)
	}
	word := make([]byte, 5)
	if _, err := disk.ReadAt(word, 4096); err != nil {
		log.Fatal(err)
	}
	if err := disk.Close(); err != nil { // it syncs
		log.Fatal(err)
	}
	fmt.Printf("%s\n", word)
	// Output: hello
}
