/** A pgBackRest that Quorate is tested with, and its libraries, for x86-64. Renew them when you raise `newestPgbackrest`. */
import type { PinnedDeb } from "./pinned-debs.ts";

export const pgbackrestDebs: readonly PinnedDeb[] = [
  {
    name: "libbz2-1.0_1.0.8-6+b2_amd64.deb",
    sha1: "fc73bdb6788edbe91332929ceef4509cc88a54dc",
    sha256: "04c7528234a6a4a8a2c2470f1470a7a616d90904fe8cdccf4c2c655540cdc61f",
  },
  {
    name: "libc6_2.43-7_amd64.deb",
    sha1: "d3b47ff25250d1e0065ca0b39417fc55b4e8e341",
    sha256: "5c71715c51103beb4fbba9fe9f8dff604af6610dfa71c70bff342f54a7860803",
  },
  {
    name: "libcap2_1%3a2.78-1+b1_amd64.deb",
    sha1: "218cab68644fe6f539338238452f62e2e549207e",
    sha256: "ded957f0dd933e80a3cbbc3a920cb66a3d683f7e2ba2ddd77008f9f02744dcd9",
  },
  {
    name: "libcom-err2_1.47.4-1+b2_amd64.deb",
    sha1: "bb11d88ad29d2c66845710e02651d5573dacb994",
    sha256: "e75c8f6b8953ea4d2f452353120f22a3918aa824c3d05a7efe1e7b7a9057706c",
  },
  {
    name: "libgcc-s1_16.2.0-4_amd64.deb",
    sha1: "b24b594d16496c6cc51b608a973a39c75e594635",
    sha256: "d251ea642c3795e8723ac2b9eeebe511467ca04590ba70f3d555a7616787d7e3",
  },
  {
    name: "libgcrypt20_1.12.4-2_amd64.deb",
    sha1: "6d48ad138a6be960e9ac9ed371ae07521cc296b9",
    sha256: "e2736abceb853d036da0eb0e9f93992dcd31636fe667ef3372d203f53fe30d9c",
  },
  {
    name: "libgnutls30t64_3.8.13-1_amd64.deb",
    sha1: "d690e5a703fcdd9e91e37a6d5db5e317eafe7bfd",
    sha256: "81f7f28a3968228293cabf6a92f7d6b2a8807f64ccf57469f2ce9a06b7b226af",
  },
  {
    name: "libgpg-error0_1.61-5_amd64.deb",
    sha1: "1b30bbcd25892b5cbcc03458a96f2ec15fd3966a",
    sha256: "ef307016953fca2d257786cb323ad7c3b8b84fe9e17a64c9adeaae5d5a434d30",
  },
  {
    name: "libgssapi-krb5-2_1.22.1-3_amd64.deb",
    sha1: "c1bda13418cbffc368878f88a584c274526479e1",
    sha256: "8849ff8bdfabbc1e8d1664eb209852023b1eaba1889ffd821459b7c57604c777",
  },
  {
    name: "libk5crypto3_1.22.1-3_amd64.deb",
    sha1: "92c1699ae1bb2a8fffc84bda518c5a6d59d68e19",
    sha256: "6567c39be649ff018ccb356174886c7358e1a6888e6d13e8a7e001c76c78a20c",
  },
  {
    name: "libkeyutils1_1.6.3-6+b2_amd64.deb",
    sha1: "64ddf293a510f231a5537cdadd2d18ea523f692f",
    sha256: "0a71e3b62a39df17508fad4f6150459fd0f0dc4a0189b9eafbda2a74dcea1853",
  },
  {
    name: "libkrb5-3_1.22.1-3_amd64.deb",
    sha1: "7e26fef982c962eb5c53b631e073734746b581f3",
    sha256: "945966e0aeae286e8d79ab85e425340348024970587027acad3d3582471f1eef",
  },
  {
    name: "libkrb5support0_1.22.1-3_amd64.deb",
    sha1: "543b9a17f6137ba55870da80b36a20cb50e8d4b2",
    sha256: "e7e2d65fa4f016fdf7d982ddd5b9c2e5ecdf2c33f41f1e4ab20de7e59aaaaacf",
  },
  {
    name: "libldap2_2.6.14+dfsg-2_amd64.deb",
    sha1: "90477ba6d0cd5af46d2c97f2740faf6040e01453",
    sha256: "fa3426dfd34e6672e4fd9800114c588f157e5c4a5cf9b8a7fc118adcb23e022f",
  },
  {
    name: "liblz4-1_1.10.0-10_amd64.deb",
    sha1: "64fd140b349f5d8bca1422f4ad78164c65328306",
    sha256: "069d0349906af0335de6cb6a4132f0ac45c1e1db0dffffdcb5b1d291f8f6a66f",
  },
  {
    name: "liblzma5_5.8.4-1_amd64.deb",
    sha1: "4d77d472849467711c74d142741003bda7954dfb",
    sha256: "2dd166f61cb2a32c50f1a4dd3cd34f5f18a4ff97a6ff23665b9a57537fd60625",
  },
  {
    name: "libpq5_18.6-3_amd64.deb",
    sha1: "4984f0bdd15bedb26741bf70c1e26a34176f2af9",
    sha256: "b8d633b4dba8d527f2076dd2ec3f0d25ff00a5228dc36cf897b2d06ba6ceb3aa",
  },
  {
    name: "libsasl2-2_2.1.28+dfsg1-12_amd64.deb",
    sha1: "b6e633808ee0cd0ba9c575b430d1ca8133fe4f44",
    sha256: "ae3aabeb7b739da38ff8c7f5c7c60b8d77ac25a485aa65cda211958c3329d1e9",
  },
  {
    name: "libssh2-1t64_1.11.1-6_amd64.deb",
    sha1: "64c580e56c4d7cad5e6a0b44691c28466b91c2e6",
    sha256: "6c31e52c70e7e8a7897762fe9200259c88d0861939cce07aaa8f094c85372920",
  },
  {
    name: "libssl3t64_3.6.5-1_amd64.deb",
    sha1: "746327c24b4eb989674a856e5a3742d75365d636",
    sha256: "0a0ec84fe860c5c93c74d53cbb071aea0793327a3761b483080e9d7b73c21b37",
  },
  {
    name: "libsystemd0_262.1-1_amd64.deb",
    sha1: "783e150719949efc4463c1473c13bb070e722c84",
    sha256: "7fc74653ff64a71e97e0d6d7c0cbb195a62ec0d3a13a7263dd37369494dfcc42",
  },
  {
    name: "libxml2-16_2.15.4+dfsg-1+b1_amd64.deb",
    sha1: "7e9aa21cc1a6de2e3d19ac51127ec5a05e86a0ba",
    sha256: "f2b4d9acff743ff71f5409ae301452ebbb37d0d8709cf46fc9ec755d7df803ff",
  },
  {
    name: "libzstd1_1.5.7+dfsg-4_amd64.deb",
    sha1: "f273ef0e133ffd3a8ff2d65929bc06d52e9ca475",
    sha256: "93e7930e4c25b918f1dd980cc1c6d4487654a248f5fa71eacb976ed7bbe954bd",
  },
  {
    name: "pgbackrest_2.60.0-1_amd64.deb",
    sha1: "6df31ab52c63a72fc36a3e6469447b512ca584fd",
    sha256: "afc73240a185fd8f1b6e464455086258f080c5ae6d748b8c08c9da0e7dd5d1e2",
  },
  {
    name: "zlib1g_1%3a1.3.dfsg+really1.3.2-4_amd64.deb",
    sha1: "656edc6892a7741fa016ed2c4db942e9b7f5c2cc",
    sha256: "8506ce550a81ac14b047608e0df121037d9cbb10c3cc28446f68cf8c1d9d31ce",
  },
];
