/* A stand-in for libedgetpu: a TFLite delegate that takes every "edgetpu-custom-op" and doubles its input.
 *
 * FLOCKMQ_STUB_TPU names a folder. Its subfolder "usb" stands for the kernel's USB devices. As the real library does,
 * this one gives no reason if it cannot open a stick, and takes a stick from whichever process has it, which aborts at
 * its next inference. Each opening adds a line to the file "opens". Other files there say what it does wrong:
 *
 *   refusing  no stick can be opened          failing  an inference is an error
 *   hanging   an inference never ends         old      any model crashes the process, as Google's version 16.0 does
 *
 * The structures are the runtime's, as far as this file looks into them.
 */
#include <glob.h>
#include <signal.h>
#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

enum { OK = 0, ERROR = 1 };

typedef struct {
  int size;
  int data[];
} IntArray;

typedef struct Delegate Delegate;

typedef struct {
  int type;
  void *data;
  IntArray *dims;
  struct {
    float scale;
    int32_t zero_point;
  } params;
  int allocation_type;
  size_t bytes;
  const void *allocation;
  const char *name;
  Delegate *delegate;
  int buffer_handle;
  bool data_is_stale;
  bool is_variable;
  struct {
    int type;
    void *params;
  } quantization;
  void *sparsity;
  const IntArray *dims_signature;
} Tensor;

typedef struct {
  IntArray *inputs;
  IntArray *outputs;
} Node;

typedef struct Context Context;

typedef struct {
  void *(*init)(Context *, const char *, size_t);
  void (*free)(Context *, void *);
  int (*prepare)(Context *, Node *);
  int (*invoke)(Context *, Node *);
  const char *(*profiling_string)(const Context *, const Node *);
  int32_t builtin_code;
  const char *custom_name;
  int version;
  void *registration_external;
  void *async_kernel;
  uint64_t inplace_operator;
} Registration;

struct Context {
  size_t tensors_size;
  int (*GetExecutionPlan)(Context *, IntArray **);
  Tensor *tensors;
  void *impl;
  int (*ResizeTensor)(Context *, Tensor *, IntArray *);
  void (*ReportError)(Context *, const char *, ...);
  int (*AddTensors)(Context *, int, int *);
  int (*GetNodeAndRegistration)(Context *, int, Node **, Registration **);
  int (*ReplaceNodeSubsetsWithDelegateKernels)(Context *, Registration, const IntArray *, Delegate *);
};

struct Delegate {
  void *data;
  int (*Prepare)(Context *, Delegate *);
  void *CopyFromBufferHandle;
  void *CopyToBufferHandle;
  void *FreeBufferHandle;
  int64_t flags;
  void *opaque_delegate_builder;
};

typedef struct {
  int type;
  const char *path;
} ListedDevice;

static char claim[4096], claimant[64];

static const char *in_folder(const char *name) {
  static char path[4096];
  snprintf(path, sizeof path, "%s/%s", getenv("FLOCKMQ_STUB_TPU"), name);
  return path;
}

static bool told_to_be(const char *what) { return access(in_folder(what), F_OK) == 0; }

static bool has_stick(void) {
  char owner[64] = {0};
  return readlink(claim, owner, sizeof owner - 1) > 0 && !strcmp(owner, claimant);
}

/* The order is not the kernel's, since the real one depends on which sticks have their firmware. */
ListedDevice *edgetpu_list_devices(size_t *count) {
  static glob_t found;
  *count = glob(in_folder("usb/*"), 0, NULL, &found) ? 0 : found.gl_pathc;
  ListedDevice *listed = calloc(*count + 1, sizeof *listed);
  for (size_t i = 0; i < *count; i++) listed[i] = (ListedDevice){1, found.gl_pathv[*count - 1 - i]};
  return listed;
}

void edgetpu_free_devices(ListedDevice *listed) { free(listed); }

static int prepare_kernel(Context *context, Node *node) {
  (void)context, (void)node;
  return OK;
}

static int invoke_kernel(Context *context, Node *node) {
  if (!has_stick()) {
    fprintf(stderr, "F driver/usb/usb_driver.cc:1 transfer on tag 2 failed. Abort.\n");
    abort();
  }
  while (told_to_be("hanging")) sleep(1);
  if (told_to_be("failing")) return ERROR;
  const Tensor *from = &context->tensors[node->inputs->data[0]];
  Tensor *to = &context->tensors[node->outputs->data[0]];
  for (size_t i = 0; i < to->bytes / sizeof(float); i++)
    ((float *)to->data)[i] = 2 * ((const float *)from->data)[i];
  return OK;
}

static int prepare_delegate(Context *context, Delegate *delegate) {
  IntArray *plan, *taken;
  if (told_to_be("old")) raise(SIGSEGV);
  if (context->GetExecutionPlan(context, &plan) != OK) return ERROR;
  taken = malloc(sizeof *taken + sizeof(int) * plan->size);
  taken->size = 0;
  for (int i = 0; i < plan->size; i++) {
    Node *node;
    Registration *found;
    if (context->GetNodeAndRegistration(context, plan->data[i], &node, &found) != OK) return ERROR;
    if (found->custom_name && !strcmp(found->custom_name, "edgetpu-custom-op"))
      taken->data[taken->size++] = plan->data[i];
  }
  Registration kernel = {.prepare = prepare_kernel, .invoke = invoke_kernel, .custom_name = "stub", .version = 1};
  int status = context->ReplaceNodeSubsetsWithDelegateKernels(context, kernel, taken, delegate);
  free(taken);
  return status;
}

Delegate *tflite_plugin_create_delegate(char **keys, char **values, size_t count, void (*report)(const char *)) {
  (void)keys, (void)report;
  size_t sticks;
  ListedDevice *listed = edgetpu_list_devices(&sticks);
  const char *number = count ? strchr(values[0], ':') : NULL;
  size_t index = number ? atoi(number + 1) : 0;
  if (index >= sticks || told_to_be("refusing")) return NULL;
  const char *stick = listed[index].path, *port = strrchr(stick, '/') + 1;
  FILE *opens = fopen(in_folder("opens"), "a");
  fprintf(opens, "%s\n", port);
  fclose(opens);
  /* The kernel shows a claimed interface by a link to a driver. This link leads nowhere once the process has ended. */
  snprintf(claim, sizeof claim, "%s/%s:1.0/driver", stick, port);
  snprintf(claimant, sizeof claimant, "/proc/%d", getpid());
  unlink(claim);
  if (symlink(claimant, claim)) return NULL;
  Delegate *delegate = calloc(1, sizeof *delegate);
  delegate->Prepare = prepare_delegate;
  delegate->flags = 1; /* dynamic tensors allowed: else the runtime tries to run the operator itself first */
  return delegate;
}

void tflite_plugin_destroy_delegate(Delegate *delegate) { free(delegate); }
