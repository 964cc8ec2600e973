// Package image copies disk images: files, streams, NBD exports, and every format that
// qemu-nbd can serve.
//
//	Source (File, Export) ─┬─► package copier ─┬─► Sink (File, Export)
//	FromStream ────────────┘                   └─► ToStream
//
// # Contract
//
//   - Holes and zeros take no space at the other end. They are not read where the Source
//     knows of them, and a page of zeros that was read is not written.
//   - Copy and FromStream return when everything is durable, or with the first error.
//   - Memory is bounded by the number of workers, whatever the image is.
//   - check looks at an image that is not raw before QEMU opens it: nothing in it may make
//     QEMU read another file. An image that is damaged or was cut short is refused, where
//     QEMU would read zeros.
//   - Open unpacks gzip, xz, zstd, bzip2, tar and zip, unless the caller names the format Raw.
package image
