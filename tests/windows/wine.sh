# shellcheck shell=bash
# The program for Windows under Wine; sourced.

wine=$(command -v wine64 || ls /usr/lib/wine/wine64 2>/dev/null || true)
export WINEDEBUG=-all WINEDLLOVERRIDES="mscoree,mshtml="

# prepare_exe EXE FOLDER: copies the program there, with the one library that Wine 8 lacks beside it.
prepare_exe() {
    mkdir -p "$2"
    cp "$1" "$2/"
    cat >"$2/random.c" <<'C'
#include <windows.h>
BOOLEAN NTAPI SystemFunction036(PVOID, ULONG);
__declspec(dllexport) BOOL WINAPI ProcessPrng(PBYTE bytes, SIZE_T length) { return SystemFunction036(bytes, (ULONG)length); }
C
    x86_64-w64-mingw32-gcc -shared -o "$2/bcryptprimitives.dll" "$2/random.c" -ladvapi32
}

# end_wine: ends the Wine of this WINEPREFIX alone.
end_wine() {
    "$(dirname "$(realpath "$wine")")/wineserver" -k 2>/dev/null || /usr/lib/wine/wineserver -k 2>/dev/null || true
}
