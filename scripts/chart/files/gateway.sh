[ -d /sys/module/nbd ] || modprobe nbd
# These rules keep the node out of raw claims. Its udev notices the new file by itself.
printf %s "$UDEV_RULES" >/run/udev/rules.d/curve-nbd.new
mv /run/udev/rules.d/curve-nbd.new /run/udev/rules.d/12-curve-nbd-guests.rules
# Two pods share the node's ports and control socket during an upgrade. Only this socket tells which one serves.
rm -f /tmp/nbd.sock
curve-nbd serve --replace --nbd-listen unix:/tmp/nbd.sock "$@" &
trap 'kill $! || :; wait; exit 0' TERM
wait $!
# Another pod has taken over. A restart would take the devices back, so exit only if no gateway answers any more.
while :; do
  sleep 10 &
  wait $!
  curve-nbd health >/dev/null 2>&1 || [ $? != 6 ] || exit 1
done
