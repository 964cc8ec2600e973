package PVE::Storage::Plugin;

# A stand-in for Proxmox's base class, which Debian lacks. It has what the plugin inherits or calls.

use v5.36;

use List::Util qw(first);

our @SHARED_STORAGE;

sub find_free_diskname ($class, $storeid, $scfg, $vmid) {
    my %taken = map { $_->{volid} =~ /-disk-(\d+)\z/ ? ($1 => 1) : () } $class->list_images($storeid, $scfg, $vmid)->@*;
    return "vm-$vmid-disk-" . first { !$taken{$_} } 0 .. keys %taken;
}

sub write_common_header ($stream, $size) {
    return syswrite $stream, pack 'Q<', $size;
}

sub read_common_header ($stream) {
    sysread $stream, my $header, 8;
    return unpack 'Q<', $header;
}

1;
